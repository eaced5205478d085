#!/bin/sh
# Imports the template into Debian's Zabbix server, which then watches a demo cluster from the packages of `make deb`. Needs root.
# shellcheck disable=SC2016 # jq's variables
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/machines.sh
. scripts/machines.sh

if [ "${1:-}" != inside ]; then
    debian_root zabbix systemd,smartmontools,postgresql,zabbix-server-pgsql,zabbix-frontend-php,php-cli,php-pgsql,curl,jq,ca-certificates
    isolate 1800
fi
wait_seconds=240
start_network zabbix
cp target/deb/*_"$(dpkg --print-architecture)".deb deploy/zabbix/gemel.yaml "$place/base/opt"
rm -f "$place"/base/etc/systemd/system/*.wants/zabbix-server.service
boot z 1
until_true "the machine does not boot" on z systemctl is-active multi-user.target
cat >"$place/z/etc/zabbix/zabbix.conf.php" <<'END'
<?php
$DB = ['TYPE' => 'POSTGRESQL', 'SERVER' => '', 'PORT' => '0', 'DATABASE' => 'zabbix', 'USER' => 'root', 'PASSWORD' => '', 'SCHEMA' => ''];
END
printf '%s\n' LogType=console AllowRoot=1 DBHost= DBName=zabbix DBUser=root CacheUpdateFrequency=3 >"$place/z/opt/server.conf"
must on z sh -euc 'cd /; dpkg -i /opt/*.deb; su postgres -c "createuser -s root"; createdb -E UTF8 -T template0 zabbix
    cd /usr/share/zabbix-server-pgsql; zcat schema.sql.gz images.sql.gz data.sql.gz | psql -q zabbix'
on z gemel demo --dir /srv/demo >"$place/demo.log" 2>&1 &
on z php -S 127.0.0.1:8080 -t /usr/share/zabbix >/dev/null 2>&1 &
until_true "the demo does not start" grep -x ready "$place/demo.log"
must on z gemel snapshot schedule demo --every 1d --keep 2
token=$(on z gemel --json user token create admin zabbix --role viewer | field token)
must on z sh -euc "cd /srv/demo/a/state; $(code_block monitoring trust)"

# call METHOD PARAMETERS [FILTER]: both are programs for jq
call() {
    on z jq -n --rawfile template /opt/gemel.yaml "{jsonrpc: \"2.0\", id: 1, auth: ${session:-null}, method: \"$1\", params: $2}" |
        curl -sS --noproxy '*' -H 'Content-Type: application/json' -d @- 127.0.0.1:8080/api_jsonrpc.php | tee "$place/api.log" |
        on z jq -ce "if .error then error else .result | ${3:-.} end"
}
has_problems() { call problem.get "{hostids: [$host, $second]}" "map(.name | ltrimstr(\"gemel: \")) | sort | ., $1"; }

session=$(call user.login '{username: "Admin", password: "zabbix"}')
must call configuration.import '{format: "yaml", source: $template,
    rules: ([{("groups", "templates", "items", "triggers", "discoveryRules"): {createMissing: true}}] | add)}'
template=$(call template.get '{filter: {host: "gemel by HTTP"}, output: ["templateid"]}')
add_host() { # add_host NAME ADDRESS
    call host.create "{host: \"$1\", groups: [{groupid: 2}], templates: $template, macros: (
        {URL: \"https://$2:3262\", TOKEN: \"$token\", INTERVAL: \"3s\", SILENCE: \"30s\"} | to_entries |
        map({macro: (\"{\$GEMEL.\" + .key + \"}\"), value}))}" '.hostids[0]'
}
host=$(add_host a 127.0.0.1) second=$(add_host b 127.0.0.2)
on z zabbix_server --foreground --config /opt/server.conf >"$place/server.log" 2>&1 &

until_true "not all items are discovered and have values" call item.get "{hostids: $host}" \
    'map(select(.state != "0" or .lastclock == "0") | .key_ + .error) as $idle | $idle, $idle == ["gemel.checks"] and (map(.key_) |
    contains(["state[expiry]", "pool_used_percent,b", "scrub_age_seconds,b", "snapshot_age_seconds,demo", "clock_offset"]))'
until_true "a trigger cannot be evaluated" call trigger.get "{hostids: $host}" 'map(.error) | unique | ., . == [""]'
until_true "a healthy cluster has problems" has_problems '. == []'
kill_node() { on z sh -c "kill -KILL \$(cat /srv/demo/$1/gemeld.pid)"; }
kill_node b
until_true "the lost node is not reported" has_problems 'map(.[:10]) == ["redundancy", "the node d"]'
must on z gemel demo restart b --dir /srv/demo
for node in "$host" "$second"; do
    must call usermacro.create "{hostid: $node, macro: \"{\$GEMEL.MAX:snapshot_age_seconds demo}\", value: \"1s\"}"
done
sleep 20
until_true "the problem stays, or the limit is ignored" has_problems '. == ["snapshot_age_seconds demo is above its limit"]'
kill_node a
until_true "the second node does not take over" has_problems 'map(.[:10]) == ["redundancy", "snapshot_a", "the node d"]'
must on z gemel --cluster 127.0.0.2:3261 snapshot schedule demo --every 1d --off
until_true "a limit outlives its measurement" has_problems 'map(.[:10]) == ["redundancy", "the node d"]'
echo "try-zabbix: $(call item.get "{hostids: $host}" length) items work, and problems begin and end with their causes"
