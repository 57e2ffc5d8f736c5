<?php

// Stands in for an incoming webhook of Slack under `php -S`, and logs each message.

error_log(json_decode(file_get_contents('php://input'))->text);
