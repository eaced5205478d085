# Two Proxmox clusters with a storage `san` each, and what an earlier release of the plugin has left.
# Arguments: the gemel program, a folder, the nodes, the fingerprint, and two tokens with different scopes.
# In the first scope, the host pve3 is connected to vm-300-disk-0 and to a snapshot of vm-300-disk-1.

use 5.036;
use Test::More;

use PVE::Storage::Custom::GemelPlugin;

my ($program, $folder) = map { /(.*)/ } splice @ARGV, 0, 2;
my ($api, $fingerprint, $first, $second) = @ARGV;
%ENV = (PATH => '/usr/bin:/bin');
$PVE::Storage::Custom::Gemel::Array::PROGRAM = $program;
$PVE::Storage::Custom::Gemel::Array::SECRETS = $PVE::Storage::Custom::Gemel::Array::MARKERS = $folder;
my $last_command;
my $record = $PVE::Tools::INTERCEPT = sub (@words) { $words[2] eq 'initiator' && ($last_command = "@words") };

my $plugin = 'PVE::Storage::Custom::GemelPlugin';
my $scfg = $PVE::Storage::STORAGES{san} = { type => 'gemel', 'gemel-api' => $api, fingerprint => $fingerprint };
my @storage = (san => $scfg);
my @reversed = reverse @storage;
my $array = PVE::Storage::Custom::Gemel::Array->new(@storage);

sub error_of :prototype(&) ($work) { return eval { $work->(); 'no error' } // $@ }
sub names () { return [sort map { $_->{volid} =~ s/^san://r } $plugin->list_images(@storage)->@*] }
sub labels ($name) { return join ' ', grep { defined } $array->get("volumes/san.$name")->{labels}->@{qw(pve-vm scratch)} }
sub create ($name, %labels) { $array->create(volumes => { name => "san.$name", size_bytes => 4096, labels => \%labels }) }
sub put ($name, $text) { open my $file, '>', "$folder/$name" or die $!; print {$file} $text }

$plugin->on_add_hook(@storage, password => $first);

# A disk that another host uses is freed only after the advice has been followed.
for my $disk ('vm-300-disk-0', 'vm-300-disk-1') {
    my $error = error_of { $plugin->free_image(@storage, $disk) };
    my ($used) = $error =~ /in use by another host \(host:pve3\).*access deny (\S+)/ or die $error;
    $array->call(DELETE => "volumes/$used/access/host:pve3");
    $plugin->free_image(@storage, $disk);
}
is_deeply(names(), []);

for my $name (qw(vm-100-cloudinit vm-100-fleece-0 vm-100-state-monday)) {
    is(labels($plugin->alloc_image(@storage, 100, 'raw', $name, 4)), '100 yes');
}
is(labels($plugin->alloc_image(@storage, 100, 'raw', undef, 4)), '100');
$plugin->rename_volume(@reversed, 'vm-100-state-monday', 101);
is(labels('vm-101-disk-0'), '101');
for my $step (qr/^PATCH$/, qr{/rename$}) {
    local $PVE::Tools::INTERCEPT = sub (@words) { (grep { $_ =~ $step } @words) ? die "refused\n" : $record->(@words) };
    is(error_of { $plugin->rename_volume(@reversed, 'vm-101-disk-0', 102, 'vm-102-cloudinit') }, "refused\n");
    is(labels('vm-101-disk-0'), '101');
}

# A data disk stays under its policy, whatever its name.
$plugin->rename_volume(@reversed, 'vm-101-disk-0', 101, 'vm-101-fleece-0');
is(labels('vm-101-fleece-0'), '101 no');
$plugin->rename_volume(@reversed, 'vm-101-fleece-0', 101, 'vm-101-disk-0');
is(labels('vm-101-disk-0'), '101');

# An upgrade on a running host.
create('vm-102-cloudinit', 'pve-vm' => '102');
create('vm-102-state-records', scratch => 'no');
create('base-100-disk-0', 'pve-vm' => '99');
put('proxmox.san', q{});
unlink "$folder/san.scope";
$plugin->activate_storage(@storage) for 1 .. 3;
like($last_command, qr/setup --guest$/);
is_deeply([map { labels($_) } qw(vm-102-cloudinit vm-102-state-records base-100-disk-0)], ['102 yes', '102 no', '100']);

# The scope is known from its record, from the former token, or from the disks.
for my $case ([1, 'revoked', qr/--scope platform=test/], [0, $first, qr/--scope platform=test/], [0, 'revoked', qr/no disk/]) {
    my ($is_recorded, $former, $reason) = @$case;
    unlink "$folder/san.scope" if !$is_recorded;
    put('san.pw', $former);
    like(error_of { $plugin->on_update_hook('san', {}, password => $second) }, $reason);
    $plugin->on_update_hook('san', {}, password => $first);
}

# A record that cannot be read is not taken for none.
unlink "$folder/san.scope";
mkdir "$folder/san.scope";
put('san.pw', 'revoked');
like(error_of { $plugin->on_update_hook('san', {}, password => $second) }, qr/cannot read .*san[.]scope/);
rmdir "$folder/san.scope";
$plugin->on_update_hook('san', {}, password => $first);

# The second cluster uses the same names, also that of a deleted disk.
my $of_first = names();
$plugin->on_add_hook(@storage, password => $second);
is($plugin->alloc_image(@storage, $_, 'raw', undef, 4), "vm-$_-disk-0") for 100, 300;
$plugin->alloc_image(@storage, 100, 'raw', 'vm-100-cloudinit', 4);
like(error_of { $plugin->alloc_image(@storage, 100, 'raw', 'vm-100-cloudinit', 4) }, qr/exists already/);
is($plugin->map_volume(@storage, 'vm-100-disk-0', 'one'), '/dev/gemel-guest/san.vm-100-disk-0@pve.one');
like($last_command, qr/--link san\.(vm-100-disk-0\@pve\.one) san\.\w{8}\.\1$/);
$plugin->clone_image(@reversed, $plugin->create_base(@storage, 'vm-100-disk-0'), 101);
is_deeply(names(), [qw(base-100-disk-0 base-100-disk-0/vm-101-disk-0 vm-100-cloudinit vm-300-disk-0)]);
$plugin->free_image(@storage, $_) for names()->@*;

# A promoted disk keeps the tag that it had at its source.
create('0123abcd.vm-400-disk-0');
is_deeply(names(), ['vm-400-disk-0']);
create('vm-400-disk-0');
like(error_of { $plugin->activate_volume(@storage, 'vm-400-disk-0') }, qr/rename one/);

$plugin->on_add_hook(@storage, password => $first);
is_deeply(names(), $of_first);
done_testing;
