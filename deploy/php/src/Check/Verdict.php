<?php

declare(strict_types=1);

namespace Trellis\Check;

enum Verdict: string
{
    case Ok = 'ok';
    case Warning = 'warning';
    case Problem = 'PROBLEM';
    case Unchecked = 'not checked';
}
