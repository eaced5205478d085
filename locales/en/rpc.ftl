# Messages of gemel-rpc: invalid requests and values.

## Requests

request-field-unknown = unknown field { $field }
request-field-invalid = { $field }: { $reason }
disk-on-both-nodes = both nodes have a disk { $disk }: select the node with --node

## Values

value-unknown = unknown value "{ $text }"
value-not-a-boolean = "{ $text }" is neither true nor false
value-not-a-choice = "{ $text }" is not one of { $choices }
value-not-a-number = "{ $text }" is not a whole number
value-too-large = { $number } exceeds the maximum of { $max }
value-not-a-size = "{ $text }" is not a size: use a value such as 512M, 10G or 1.5 TiB
value-not-a-duration = "{ $text }" is not a duration: use a value such as 15min, 1h or 30d
value-not-a-date = "{ $text }" is not a date: use 2030-12-31, 2030-12-31 12:00 (UTC) or 2030-12-31 12:00+01:00
