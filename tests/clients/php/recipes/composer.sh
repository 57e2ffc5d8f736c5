#!/bin/sh
# Gives the application in the current directory a composer.json and a `composer` that needs no network. The frameworks
# come from Debian, so empty packages stand in for their beanstalkd drivers.
set -eu

cat >composer.json <<'JSON'
{
    "autoload": {"psr-4": {"App\\": ["app/", "src/"]}},
    "repositories": {
        "packagist.org": false,
        "drivers": {
            "type": "package",
            "package": [
                {"name": "pda/pheanstalk", "version": "8.0.2", "type": "metapackage"},
                {"name": "symfony/beanstalkd-messenger", "version": "7.4.0", "type": "metapackage"}
            ]
        }
    }
}
JSON
cat >composer <<'WRAPPER'
#!/bin/sh
export COMPOSER_HOME="$PWD/.composer" COMPOSER_ALLOW_SUPERUSER=1 COMPOSER_NO_INTERACTION=1
exec "$BUILD_CACHE/frameworks/bin/php" "$BUILD_CACHE/frameworks/usr/bin/composer" "$@"
WRAPPER
chmod +x composer
