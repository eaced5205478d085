package PVE::Storage::Custom::GemelPlugin;

# The storage type `gemel` of Proxmox VE 8 and 9: each virtual disk is a thin volume of a gemel array.
#
# The plugin keeps no state. A volume is mapped to a host only while it is active there. Changes address a volume by its
# WWID, so a request that is repeated or delayed never reaches a later volume of the same name.

use 5.036;
use parent qw(PVE::Storage::Plugin);

use List::Util qw(first min);

use PVE::Storage::Custom::Gemel::Array;
use PVE::Storage::Custom::Gemel::Names qw(array_name default_prefix labels_of parse_name proxmox_name tagged_name);
use PVE::Storage::Custom::Gemel::Stream qw(read_size receive_disk send_disk);

my $NEWEST_API = 15;
my $BLOCK_BYTES = 4096;
# Snapshots with other names belong to the array's schedules and administrators.
my $SNAPSHOT_PREFIX = 'pve.';
my $TEMPLATE_SNAPSHOT = 'pve-template';
# For labelling in one call of Proxmox's status loop.
my $LABEL_SECONDS = 3;
my $STREAM_FORMAT = 'raw+size';

our $GUESTS = '/etc/pve/nodes';    ## no critic (ProhibitPackageVars)

push @PVE::Storage::Plugin::SHARED_STORAGE, 'gemel';    ## no critic (ProhibitPackageVars)

# Declaration

# Proxmox refuses a newer number than its own, and warns about an older one at every command.
sub api (@) {
    return min(PVE::Storage::APIVER(), $NEWEST_API);
}

sub type (@) {
    return 'gemel';
}

sub plugindata (@) {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => { password => 1 },
    };
}

sub properties (@) {
    return {
        'gemel-api' => {
            description => 'Both storage nodes, as HOST or HOST:PORT, separated by commas.',
            type => 'string',
        },
        'gemel-protocol' => {
            description => 'The protocol for disks. Change it only while no disk is active. Default: iscsi.',
            type => 'string',
            enum => [qw(iscsi nvme)],
        },
        'gemel-portals' => {
            description => 'The addresses to use for disks. Default: those in the networks of the host.',
            type => 'string',
        },
        'gemel-prefix' => {
            description => 'The start of the names of the volumes in the array. Default: the storage ID.',
            type => 'string',
            pattern => '[a-z0-9][a-z0-9-]{0,23}',
        },
        'gemel-tier' => {
            description => 'The tier policy of new volumes.',
            type => 'string',
            enum => [qw(auto fast capacity)],
        },
    };
}

sub options (@) {
    my @optional = qw(gemel-portals gemel-protocol gemel-tier fingerprint password nodes disable content shared bwlimit);
    return {
        'gemel-api' => {},
        'gemel-prefix' => { optional => 1, fixed => 1 },
        map { $_ => { optional => 1 } } @optional,
    };
}

sub volume_has_feature ($class, $scfg, $feature, $storeid, $volname, $snapshot = undef, @) {
    my %features = (
        current => [qw(snapshot template copy sparseinit rename)],
        base => [qw(clone copy sparseinit)],
        snapshot => [qw(snapshot clone copy)],
    );
    my $kind = $snapshot ? 'snapshot' : parse_name($volname)->{is_base} ? 'base' : 'current';
    return (grep { $_ eq $feature } $features{$kind}->@*) ? 1 : undef;
}

sub volume_snapshot_needs_fsfreeze (@) {
    return 1;
}

# The storage

sub on_add_hook ($class, $storeid, $scfg, %sensitive) {
    die "the storage needs an API token: give it with --password\n" if !$sensitive{password};
    $scfg->{'gemel-prefix'} //= default_prefix($storeid);
    $scfg->{shared} = 1;
    my $all = PVE::Storage::config()->{ids};
    for my $other (grep { $_ ne $storeid && $all->{$_}{type} eq 'gemel' } keys $all->%*) {
        die "storage '$other' has the same prefix, and would share its disks: set gemel-prefix\n"
            if ($all->{$other}{'gemel-prefix'} // default_prefix($other)) eq $scfg->{'gemel-prefix'};
    }
    _array($storeid, $scfg)->set_token($sensitive{password});
    return;
}

sub on_update_hook ($class, $storeid, $changes, %sensitive) {
    return if !exists $sensitive{password};
    die "the storage needs its API token\n" if !$sensitive{password};
    my $scfg = { PVE::Storage::config()->{ids}{$storeid}->%*, $changes->%* };
    my $array = _array($storeid, $scfg);
    my $check = sub ($trial, $scope) {
        my $own = $array->scope;
        die "the token has the scope $scope, and would not see the storage's disks: create one with --scope $own\n"
            if $own && $own ne $scope;
        die "the token's scope $scope has no disk of this storage: use the scope of the former token. "
            . "If the storage is empty, remove it and add it again\n"
            if !$own && !_search($trial, _prefix($storeid, $scfg));
    };
    $array->set_token($sensitive{password}, $check);
    return;
}

sub on_delete_hook ($class, $storeid, $scfg) {
    _array($storeid, $scfg)->remove_token;
    return;
}

sub get_identity ($class, $scfg, $storeid, @) {
    return join q{/}, _array($storeid, $scfg)->get('caller')->@{qw(cluster_uuid scope)}, _prefix($storeid, $scfg);
}

sub activate_storage ($class, $storeid, $scfg, @) {
    my $array = _array($storeid, $scfg);
    $array->set_up_host;
    $array->review(sub ($own) { _label_all($own, _prefix($storeid, $scfg)) });
    return 1;
}

# Proxmox asks every ten seconds, on every host.
sub status ($class, $storeid, $scfg, @) {
    my $array = _array($storeid, $scfg);
    $array->start_repair;
    return ((map { _number($_) } $array->capacity->@{qw(capacity_bytes available_bytes used_bytes)}), 1);
}

# Names and paths

sub parse_volname ($class, $volname) {
    return ('images', parse_name($volname)->@{qw(name vmid base base_vmid is_base)}, 'raw');
}

sub path ($class, $scfg, $volname, $storeid, $snapshot = undef) {
    my $path = '/dev/gemel-guest/' . _link($storeid, $scfg, $volname, $snapshot);
    return wantarray ? ($path, parse_name($volname)->{vmid}, 'images') : $path;
}

sub filesystem_path ($class, $scfg, $volname, $snapshot = undef) {
    die "the storage has no gemel-prefix\n" if !$scfg->{'gemel-prefix'};
    return $class->path($scfg, $volname, undef, $snapshot);
}

sub qemu_blockdev_options ($class, $scfg, $storeid, $volname, $machine = undef, $options = undef, @) {
    my $path = $class->path($scfg, $volname, $storeid, ($options // {})->{'snapshot-name'});
    return { driver => 'host_device', filename => $path };
}

sub list_images ($class, $storeid, $scfg, $vmid = undef, $wanted = undef, @) {
    my (@images, %is_wanted);
    @is_wanted{ ($wanted // [])->@* } = ();
    for my $volume (_volumes($storeid, $scfg, $wanted ? undef : $vmid)) {
        my $volid = "$storeid:$volume->{volname}";
        next if $wanted && !exists $is_wanted{$volid};
        my $base = $volume->{labels}{'pve-base'};
        push @images,
            {
                volid => $volid,
                format => 'raw',
                vmid => parse_name($volume->{volname})->{vmid},
                size => _number($volume->{size_bytes}),
                used => _number($volume->{used_bytes}),
                ctime => int(_number($volume->{created_ms}) / 1000),
                $base ? (parent => $base) : (),
            };
    }
    return \@images;
}

sub volume_size_info ($class, $scfg, $storeid, $volname, @) {
    my $volume = _volume($storeid, $scfg, $volname);
    my ($size, $used, $created_ms) = map { _number($_) } $volume->@{qw(size_bytes used_bytes created_ms)};
    return wantarray ? ($size, 'raw', $used, parse_name($volname)->{base}, int($created_ms / 1000)) : $size;
}

# Volumes

sub alloc_image ($class, $storeid, $scfg, $vmid, $format, $name, $kibibytes) {
    die "gemel has only raw disks, not '$format'\n" if $format ne 'raw';
    die "the name '$name' must start with 'vm-$vmid-'\n" if $name && $name !~ /\A vm-\Q$vmid\E- [^\/]+ \z/x;
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    my %fields = (
        size_bytes => _whole_blocks($kibibytes * 1024),
        tier => $scfg->{'gemel-tier'} // q{},
        description => _description($vmid),
        labels => { labels_of($name) },
        if_not_exists => \1,
    );
    _give_name(_array($storeid, $scfg), 'volumes', \%fields, name => _free_name($storeid, $scfg, $name));
    return $name;
}

sub clone_image ($class, $scfg, $storeid, $volname, $vmid, $snapshot = undef) {
    my ($array, $source) = (_array($storeid, $scfg), parse_name($volname));
    die "only a template or a snapshot can have linked clones\n" if !$snapshot && !$source->{is_base};
    my $origin = _volume($storeid, $scfg, $volname)->{path};
    $array->create("$origin/snapshots", { name => $TEMPLATE_SNAPSHOT, crash_consistent => \1 }) if !$snapshot;
    my $name = $class->find_free_diskname($storeid, $scfg, $vmid);
    # The base is part of the volume ID, so it must not change if an administrator detaches the clone.
    my $base = $snapshot ? undef : $source->{name};
    my %fields = (
        snapshot => $snapshot ? _snapshot_name($snapshot) : $TEMPLATE_SNAPSHOT,
        labels => { labels_of($name), $base ? ('pve-base' => $base) : () },
        if_not_exists => \1,
    );
    my $clone = _give_name($array, "$origin/clone", \%fields, name => _free_name($storeid, $scfg, $name));
    _try_to_change($array, $clone, { description => _description($vmid), tier => $scfg->{'gemel-tier'} // q{} });
    return $base ? "$base/$name" : $name;
}

sub create_base ($class, $storeid, $scfg, $volname) {
    my $source = parse_name($volname);
    die "'$volname' is a template already\n" if $source->{is_base};
    return _rename($storeid, $scfg, $volname, $source->{name} =~ s/\A vm-/base-/xr);
}

sub rename_volume ($class, $scfg, $storeid, $volname, $vmid, $new_volname = undef) {
    die "the disk of a template cannot be renamed\n" if parse_name($volname)->{is_base};
    my $name = $new_volname && parse_name($new_volname)->{name};
    if (!$name && !_find($storeid, $scfg, $volname)) {
        my $previous = parse_name($volname)->{name};
        my $done = first { ($_->{labels}{'pve-previous'} // q{}) eq $previous } _volumes($storeid, $scfg, $vmid);
        $name = $done && parse_name($done->{volname})->{name};
    }
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    return "$storeid:" . _rename($storeid, $scfg, $volname, $name);
}

sub volume_resize ($class, $scfg, $storeid, $volname, $bytes, $running = 0, $snapshot = undef) {
    die "a snapshot cannot be resized\n" if $snapshot;
    my ($array, $volume) = (_array($storeid, $scfg), _volume($storeid, $scfg, $volname));
    $array->call(POST => "$volume->{path}/resize", { size_bytes => _whole_blocks($bytes) });
    $array->initiator(grow => $volume->{name});
    return 1;
}

# The deletion is forced, because a dead host's reservation would prevent it for ever.
sub free_image ($class, $storeid, $scfg, $volname, @) {
    my ($array, $volume) = (_array($storeid, $scfg), _find($storeid, $scfg, $volname));
    $array->initiator(detach => $volume ? $volume->{name} : _link($storeid, $scfg, $volname));
    return if !$volume;
    $array->check_unused($volume);
    my @exports = $array->exports($volume->{name});
    for my $export (@exports) {
        $array->initiator(detach => $export->{wwid} =~ /\A ([[:xdigit:]]+) \z/x);
        $array->check_unused($export);
    }
    $array->end_exports(@exports);
    # A disk can be undeleted for a day. Backups make and remove the others all the time.
    my $purge = $volume->{volname} =~ /-(?: fleece-\d+ | cloudinit ) \z/x ? 'true' : 'false';
    $array->remove("$volume->{path}?force=true&deferred=true&purge=$purge");
    return;
}

sub activate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    my ($array, $parts) = (_array($storeid, $scfg), parse_name($volname));
    my ($volume, $link) = (_volume($storeid, $scfg, $volname), _link($storeid, $scfg, $volname, $snapshot));
    my $source = _with_snapshot($volume->{name}, $snapshot);
    my @options = ($parts->{is_base} ? '--read-only' : (), $source eq $link ? () : ('--link', $link));
    # Proxmox runs a guest on one host at a time, but both have its disks during a migration.
    $array->initiator(attach => '--guest', '--shared', @options, $source);
    my %labels = _missing_labels($volume);
    _try_to_change($array, $volume, { labels => \%labels }) if %labels;
    # A guest often gets its name after its disks.
    my $description = _description($parts->{vmid});
    _try_to_change($array, $volume, { description => $description })
        if $volume->{description} ne $description && $volume->{description} =~ /\A (?: Proxmox \s | \z)/x;
    return 1;
}

sub deactivate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    _array($storeid, $scfg)->initiator(detach => _source($storeid, $scfg, $volname, $snapshot));
    return 1;
}

# Some callers map a volume that they have not activated, such as the one that starts a TPM.
sub map_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    $class->activate_volume($storeid, $scfg, $volname, $snapshot);
    return scalar $class->path($scfg, $volname, $storeid, $snapshot);
}

# Snapshots

sub volume_snapshot ($class, $scfg, $storeid, $volname, $snapshot) {
    # An interrupted backup leaves this one. Any other may be in use, and must not pass for the new one.
    $class->volume_snapshot_delete($scfg, $storeid, $volname, $snapshot) if $snapshot eq 'vzdump';
    my ($array, $volume) = (_array($storeid, $scfg), _volume($storeid, $scfg, $volname));
    my $name = _snapshot_name($snapshot);
    die "'$volname' has a snapshot '$snapshot' already: choose another name, or delete $volume->{name}\@$name in gemel\n"
        if $array->find("$volume->{path}/snapshots/$name");
    # Proxmox has quiesced the guest, if it can.
    $array->create("$volume->{path}/snapshots", { name => $name, crash_consistent => \1 });
    return;
}

sub volume_snapshot_delete ($class, $scfg, $storeid, $volname, $snapshot, @) {
    my ($array, $source) = (_array($storeid, $scfg), _source($storeid, $scfg, $volname, $snapshot));
    $array->initiator(detach => $source);
    my $volume = _find($storeid, $scfg, $volname) // return;
    $array->end_exports($array->exports($source));
    $array->remove("$volume->{path}/snapshots/" . _snapshot_name($snapshot) . '?deferred=true');
    return;
}

sub volume_snapshot_info ($class, $scfg, $storeid, $volname) {
    my $path = _volume($storeid, $scfg, $volname)->{path};
    my %info;
    for my $snapshot (_array($storeid, $scfg)->get("$path/snapshots")->{snapshots}->@*) {
        my ($name) = $snapshot->{name} =~ /\A \Q$SNAPSHOT_PREFIX\E ([\w-]+) \z/xa or next;
        my $taken_ms = _number($snapshot->{taken_ms});
        $info{$name} = { id => $taken_ms, timestamp => int($taken_ms / 1000) };
    }
    return \%info;
}

# To any snapshot: the later ones stay.
sub volume_rollback_is_possible ($class, $scfg, $storeid, $volname, $snapshot, @) {
    die "'$volname' has no snapshot '$snapshot'\n"
        if !$class->volume_snapshot_info($scfg, $storeid, $volname)->{$snapshot};
    return 1;
}

# Proxmox has stopped the guest. Detaching proves that nothing here has the disk open, and drops what was cached of it.
sub volume_snapshot_rollback ($class, $scfg, $storeid, $volname, $snapshot) {
    my ($array, $volume) = (_array($storeid, $scfg), _volume($storeid, $scfg, $volname));
    $array->initiator(detach => $volume->{name});
    my $path = "$volume->{path}/snapshots/" . _snapshot_name($snapshot) . '/rollback';
    $array->call(POST => $path, { force => \1, discard => \1 });
    return;
}

# Import and export

sub volume_import_formats ($class, $scfg, $storeid, $volname, $snapshot = undef, $base = undef, $all = 0) {
    return defined $base || $all ? () : $STREAM_FORMAT;
}

sub volume_export_formats ($class, @arguments) {
    return $class->volume_import_formats(@arguments);
}

sub volume_export ($class, $scfg, $storeid, $output, $volname, $format, $snapshot = undef, $base = undef, $all = 0) {
    _check_stream($format, $base, $all);
    my $path = $class->map_volume($storeid, $scfg, $volname, $snapshot);
    my $is_sent = eval { send_disk($path, $output) };
    my $error = $@;
    $class->deactivate_volume($storeid, $scfg, $volname, $snapshot) if $snapshot;
    die $error if !$is_sent;
    return;
}

sub volume_import ($class, $scfg, $storeid, $input, $volname, $format, $snapshot, $base, $all, $may_rename = 0) {
    _check_stream($format, $base, $all);
    my ($wanted, $bytes) = (parse_name($volname), read_size($input));
    my $allocate = sub {
        my $name = $wanted->{name} =~ s/\A base-/vm-/xr;
        if (grep { _find($storeid, $scfg, $_) } $name, $wanted->{name}) {
            die "'$storeid:$wanted->{name}' exists already\n" if !$may_rename;
            $name = undef;
        }
        return $class->alloc_image($storeid, $scfg, $wanted->{vmid}, 'raw', $name, $bytes / 1024);
    };
    my $name = $class->cluster_lock_storage($storeid, 1, undef, $allocate);
    my $is_received = eval {
        receive_disk($input, $class->map_volume($storeid, $scfg, $name), $bytes);
        $class->deactivate_volume($storeid, $scfg, $name);
    };
    if (!$is_received) {
        my $error = $@;
        eval { $class->free_image($storeid, $scfg, $name); 1 } or warn $@;
        die $error;
    }
    return "$storeid:" . ($wanted->{is_base} ? $class->create_base($storeid, $scfg, $name) : $name);
}

# Helpers

sub _array ($storeid, $scfg) {
    return PVE::Storage::Custom::Gemel::Array->new($storeid, $scfg);
}

sub _prefix ($storeid, $scfg) {
    return $scfg->{'gemel-prefix'} // default_prefix($storeid);
}

# The name in the array of a volume, or of its snapshot. A host knows one that no longer exists by its link.
sub _source ($storeid, $scfg, $volname, $snapshot) {
    my $volume = _find($storeid, $scfg, $volname);
    return _with_snapshot($volume ? $volume->{name} : _link($storeid, $scfg, $volname), $snapshot);
}

# The name of its device file, which is known without asking the array.
sub _link ($storeid, $scfg, $volname, $snapshot = undef) {
    return _with_snapshot(array_name(_prefix($storeid, $scfg), parse_name($volname)->{name}), $snapshot);
}

sub _with_snapshot ($name, $snapshot) {
    return $snapshot ? "$name\@" . _snapshot_name($snapshot) : $name;
}

sub _snapshot_name ($snapshot) {
    my ($name) = $snapshot =~ /\A ([\w-]{1,100}) \z/xa or die "'$snapshot' is not the name of a snapshot\n";
    return "$SNAPSHOT_PREFIX$name";
}

# Adds a volume's name in Proxmox, and its path in the API. Returns nothing for a volume that is not a disk of this storage.
sub _checked ($prefix, $volume) {
    return if $volume->{snapshot_export};
    my $name = proxmox_name($prefix, $volume->{name}) // return;
    my ($untainted) = $volume->{name} =~ /\A ([\w.-]+) \z/xa;
    my ($base) = ($volume->{labels}{'pve-base'} // q{}) =~ /\A (base-\d+-[\w.-]+) \z/xa;
    my ($wwid) = $volume->{wwid} =~ /\A ([[:xdigit:]]{33}) \z/x or return;
    my $volname = $base ? "$base/$name" : $name;
    return { $volume->%*, volname => $volname, name => $untainted, path => "volumes/$wwid" };
}

sub _search ($array, $prefix, @words) {
    my $search = join q{+}, array_name($prefix, q{}), @words;
    return map { _checked($prefix, $_) } $array->get("volumes?search=$search")->{volumes}->@*;
}

sub _volumes ($storeid, $scfg, $vmid) {
    my @own = _search(_array($storeid, $scfg), _prefix($storeid, $scfg), $vmid ? q{-} . _number($vmid) . q{-} : ());
    return grep { !$vmid || parse_name($_->{volname})->{vmid} == $vmid } @own;
}

# There are two if a volume is undeleted or promoted after its name was used again with or without a tag.
sub _find ($storeid, $scfg, $volname) {
    my ($name, $vmid) = parse_name($volname)->@{qw(name vmid)};
    my ($volume, $other) = grep { parse_name($_->{volname})->{name} eq $name } _volumes($storeid, $scfg, $vmid);
    die "both $volume->{name} and $other->{name} are '$storeid:$name': rename one of them in gemel\n" if $other;
    return $volume;
}

sub _volume ($storeid, $scfg, $volname) {
    return _find($storeid, $scfg, $volname) // die "there is no volume '$storeid:$volname'\n";
}

# The name in the array for a new volume. Creating is repeated after a lost answer, so it would accept an existing one.
sub _free_name ($storeid, $scfg, $name) {
    die "'$storeid:$name' exists already\n" if _find($storeid, $scfg, $name);
    return _link($storeid, $scfg, $name);
}

# Creates, clones or renames a volume. The name gets a tag if a volume outside the scope has it.
sub _give_name ($array, $path, $fields, $key, $name) {
    my $named = $array->try_name($path, { $fields->%*, $key => $name });
    return $named if $named;
    die "the volume $name exists already\n" if $array->find("volumes/$name");
    return $array->call(POST => $path, { $fields->%*, $key => tagged_name($name, $array->get('caller')->{scope}) });
}

# The label shows a repeated call that the volume has been renamed already.
sub _rename ($storeid, $scfg, $volname, $name) {
    my ($array, $previous) = (_array($storeid, $scfg), parse_name($volname)->{name});
    if (my $volume = _find($storeid, $scfg, $volname)) {
        my $new_name = _free_name($storeid, $scfg, $name);
        $array->initiator(detach => $volume->{name});
        # The labels come first, so that the disk keeps its name if they are refused. An empty value removes one.
        my %implied = labels_of($previous);
        my %labels = ((map { $_ => q{} } keys %implied), labels_of($name), 'pve-previous' => $previous);
        # A new name does not end a disk's protection: that needs the array's administrator.
        my $scratch = $volume->{labels}{scratch};
        $labels{scratch} = $scratch // 'no' if $labels{scratch};
        $array->call(PATCH => $volume->{path}, { labels => \%labels });
        if (!eval { _give_name($array, "$volume->{path}/rename", {}, new_name => $new_name) }) {
            my $error = $@;
            _try_to_change($array, $volume, { labels => { %implied, scratch => $scratch // q{} } })
                if _find($storeid, $scfg, $volname);
            die $error;
        }
    }
    my $renamed = _find($storeid, $scfg, $name);
    die "there is no volume '$storeid:$volname'\n"
        if !$renamed || ($renamed->{labels}{'pve-previous'} // q{}) ne $previous;
    _try_to_change($array, $renamed, { description => _description(parse_name($name)->{vmid}) });
    return $renamed->{volname};
}

# An administrator's own value of `scratch` stays.
sub _missing_labels ($volume) {
    my ($present, %labels) = ($volume->{labels}, labels_of($volume->{volname}));
    delete $labels{scratch} if exists $present->{scratch};
    return map { $_ => $labels{$_} } grep { ($present->{$_} // q{}) ne $labels{$_} } keys %labels;
}

# Returns whether all disks now have their labels.
sub _label_all ($array, $prefix) {
    my @volumes = _search($array, $prefix);
    my ($deadline, $is_complete) = (time + $LABEL_SECONDS, 1);
    for my $volume (@volumes) {
        my %labels = _missing_labels($volume) or next;
        return 0 if time > $deadline;
        $is_complete = 0 if !_try_to_change($array, $volume, { labels => \%labels });
    }
    return $is_complete;
}

# For what the guest does not depend on. Returns whether it succeeded.
sub _try_to_change ($array, $volume, $fields) {
    my ($wwid) = $volume->{wwid} =~ /\A ([[:xdigit:]]+) \z/x;
    my $changed = eval { $array->call(PATCH => "volumes/$wwid", $fields) } or warn $@;
    return $changed;
}

# What the array's console shows beside a volume.
sub _description ($vmid) {
    my $id = _number($vmid);
    for my $file (glob "$GUESTS/*/{qemu-server,lxc}/$id.conf") {
        open my $config, '<', $file or next;
        my $text = do { local $/ = undef; <$config> };
        close $config or next;
        my ($name) = $text =~ s/^\[.*//msxr =~ /^ (?:host)?name: \s* ([\w.-]{1,128})/mxa;
        return ($file =~ m{/lxc/}x ? 'Proxmox container' : 'Proxmox VM') . " $id" . ($name ? " ($name)" : q{});
    }
    return "Proxmox guest $id";
}

sub _check_stream ($format, $base, $all) {
    die "gemel transfers a disk only as $STREAM_FORMAT, whole and without its snapshots\n"
        if $format ne $STREAM_FORMAT || defined $base || $all;
    return;
}

sub _whole_blocks ($bytes) {
    return _number(int(($bytes + $BLOCK_BYTES - 1) / $BLOCK_BYTES) * $BLOCK_BYTES);
}

# The daemons of Proxmox run with taint checks.
sub _number ($value) {
    my ($digits) = $value =~ /\A (\d+) \z/xa or die "'$value' is not a number\n";
    return 0 + $digits;
}

1;
