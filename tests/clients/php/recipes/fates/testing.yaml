# Shortens the waits of the Symfony recipe.
framework:
    messenger:
        transports:
            emails:
                retry_strategy: { max_retries: 2, delay: 0 }
            failed:
                retry_strategy: { max_retries: 1, delay: 0 }
            short_ttr:
                dsn: '%env(MESSENGER_TRANSPORT_DSN)%'
                options: { tube_name: emails, ttr: 5 }
