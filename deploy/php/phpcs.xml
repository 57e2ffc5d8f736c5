<?xml version="1.0"?>
<ruleset name="Trellis">
    <file>config</file>
    <file>src</file>
    <file>tests</file>
    <rule ref="PSR12"/>
    <rule ref="Generic.PHP.RequireStrictTypes"/>
    <rule ref="Generic.PHP.Syntax"/>
</ruleset>
