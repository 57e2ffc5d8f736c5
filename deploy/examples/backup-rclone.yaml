# Chart values that copy each backup to object storage with rclone, and fetch it for a restore. The Secret `trellis-storage` holds
# BUCKET and rclone's settings for the remote `store`. See docs/operations/kubernetes-operations.md#back-up.
backup:
  upload:
    image: &image docker.io/rclone/rclone:1.73.3
    envFrom: &settings [{secretRef: {name: trellis-storage}}]
    env: &noConfigFile [{name: RCLONE_CONFIG, value: /dev/null}]
    command: [sh, -euc]
    args:
      # Do not use `rclone sync`: it would delete every backup that is not in /backups. Old backups are deleted only after an upload
      # has succeeded.
      - |
        remote="store:$BUCKET/$BACKUP_PREFIX"
        rclone copy --verbose --max-depth 1 --max-age 30d --include 'trellis-*.trellis' /backups "$remote"
        rclone delete --verbose --max-depth 1 --min-age 30d --include 'trellis-*.trellis' "$remote"
  download:
    image: *image
    envFrom: *settings
    env: *noConfigFile
    command: [sh, -euc]
    args:
      # For "latest" it fetches two backups, so that the error for a damaged one can name the one before it.
      - |
        remote="store:$BUCKET/$BACKUP_PREFIX"
        names=$BACKUP_RESTORE
        if [ "$names" = latest ]; then
          names=$(rclone lsf --files-only --include 'trellis-*.trellis' "$remote")
          [ -n "$names" ] || { echo "$remote contains no backup" >&2; exit 1; }
        fi
        echo "$names" | sort | tail -n 2 | rclone copy --verbose --files-from-raw - "$remote" /backups
