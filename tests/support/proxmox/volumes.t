# The plugin against a pair. Commands for the host's own disks are only recorded; disks.t runs them.
# Arguments: the gemel program, a folder, the nodes, the fingerprint, the token, an operator's token and one without a scope.

use 5.036;
use File::Path qw(make_path);
use Scalar::Util qw(tainted);
use Test::More;

use PVE::Storage::Custom::GemelPlugin;

my ($program, $folder) = map { /(.*)/ } splice @ARGV, 0, 2;
my ($api, $fingerprint, $token, $operator, $unscoped) = @ARGV;
%ENV = (PATH => '/usr/bin:/bin');
$PVE::Storage::Custom::Gemel::Array::PROGRAM = $program;
$PVE::Storage::Custom::Gemel::Array::SECRETS = $PVE::Storage::Custom::Gemel::Array::MARKERS = $folder;
$PVE::Storage::Custom::GemelPlugin::GUESTS = $folder;
my @host;
$PVE::Tools::INTERCEPT = sub (@words) {
    my @plain = grep { !/^--\S+=|^--json$/ } @words;
    shift @plain while @plain && $plain[0] ne 'initiator';
    return @plain && push @host, "@plain[1 .. $#plain]";
};

my $plugin = 'PVE::Storage::Custom::GemelPlugin';
my $scfg = $PVE::Storage::STORAGES{San_1} = { type => 'gemel', 'gemel-api' => $api, fingerprint => $fingerprint };
my @storage = ('San_1', $scfg);
my @reversed = reverse @storage;
my $array = PVE::Storage::Custom::Gemel::Array->new(@storage);

sub refused :prototype(&$) ($work, $cause) {
    local $Test::Builder::Level = $Test::Builder::Level + 1;
    like(eval { $work->(); 'no error' } // $@, $cause);
}
sub names ($vmid = undef) { return [sort map { $_->{volid} =~ s/^San_1://r } $plugin->list_images(@storage, $vmid)->@*] }

for my $case ([11, 11], [15, 15], [16, 15]) {
    $PVE::Storage::VERSION_OF_API = $case->[0];
    is($plugin->api, $case->[1]);
}

refused { $plugin->on_add_hook(@storage) } qr/--password/;
refused { $plugin->on_add_hook(@storage, password => $_->[0]) } $_->[1]
    for ['wrong', qr/invalid/], [$operator, qr/administrator/], [$unscoped, qr/--scope/];
refused { $plugin->on_add_hook('other', { %$scfg, fingerprint => '00' x 32, 'gemel-prefix' => 'o' }, password => $token) } qr/not trusted/;
is_deeply([glob "$folder/*.pw*"], []);
$plugin->on_add_hook(@storage, password => $token);
is((stat "$folder/San_1.pw")[2] & 0777, 0600);
refused { $plugin->on_add_hook('san-1', { %$scfg }, password => $token) } qr/same prefix/;
refused { $plugin->on_update_hook('San_1', {}, password => 'wrong') } qr/invalid/;
$plugin->activate_storage(@storage) for 1 .. 2;
is_deeply([splice @host], ['setup --guest']);

is($plugin->alloc_image(@storage, 100, 'raw', q{}, 16384), 'vm-100-disk-0');
is($plugin->alloc_image(@storage, 100, 'raw', undef, 528), 'vm-100-disk-1');
my @odd = ('vm-100-state-Before_Update-', 'vm-100-state-before-update', 'vm-100-state-' . 'Z' x 40, 'vm-100-cloudinit');
is($plugin->alloc_image(@storage, 100, 'raw', $_, 1), $_) for @odd;
is_deeply(names(100), [sort 'vm-100-disk-0', 'vm-100-disk-1', @odd]);
is_deeply(names(10), []);
is(scalar $plugin->volume_size_info(@reversed, 'vm-100-disk-1'), 528 << 10);
ok(!grep { tainted($_) } map { values %$_ } $plugin->list_images(@storage)->@*);
refused { $plugin->alloc_image(@storage, 100, 'raw', 'vm-100-disk-0', 16384) } qr/exists already/;
refused { $plugin->alloc_image(@storage, 100, 'qcow2', undef, 1) } qr/only raw/;
refused { $plugin->alloc_image(@storage, 100, 'raw', $_, 1) } qr/must start|not the name/ for 'vm-101-disk-0', 'vm-100-a/b', 'vm-100-a?b';
refused { $plugin->alloc_image(@storage, 100, 'raw', undef, 2 << 20) } qr/quota/;
$plugin->free_image(@storage, $_, 0) for @odd, $odd[0], 'vm-100-disk-1';
is_deeply([$plugin->status(@storage)], [1 << 30, (1 << 30) - (16 << 20), 16 << 20, 1]);

make_path("$folder/pve1/qemu-server");
open my $config, '>', "$folder/pve1/qemu-server/100.conf" or die $!;
print {$config} "memory: 512\nname: records\n[old]\nname: other\n";
close $config;
@host = ();
$plugin->activate_volume(@storage, 'vm-100-disk-0');
is($array->get('volumes/san-1.vm-100-disk-0')->{description}, 'Proxmox VM 100 (records)');
$plugin->volume_resize(@reversed, 'vm-100-disk-0', (20 << 20) - 1024, 1) for 1 .. 2;
is(scalar $plugin->volume_size_info(@reversed, 'vm-100-disk-0'), 20 << 20);
refused { $plugin->volume_resize(@reversed, 'vm-100-disk-0', 4096) } qr/shrink/;
is_deeply([splice @host, 0, 2], ['attach --guest --shared san-1.vm-100-disk-0', 'grow san-1.vm-100-disk-0']);
is(scalar $plugin->path($scfg, 'vm-100-disk-0', 'San_1', 'Up_1'), '/dev/gemel-guest/san-1.vm-100-disk-0@pve.Up_1');

# A snapshot of the array's own is restored for another guest, and beside the present disks.
$plugin->alloc_image(@storage, 300, 'raw', undef, 1024) for 0, 1;
my @group = (volumes => [map { "san-1.vm-300-disk-$_" } 0, 1]);
$array->call(POST => 'snapshot-groups', { @group, name => 'nightly' });
$array->call(POST => 'snapshot-groups/clone', { @group, snapshot => 'nightly', proxmox_guest => $_ }) for 301, 300;
is_deeply([names(301), names(300)], [[map { "vm-301-disk-$_" } 0, 1], [map { "vm-300-disk-$_" } 0 .. 3]]);
is($array->get('volumes/san-1.vm-301-disk-1')->{labels}{'pve-vm'}, 301);
ok($plugin->activate_volume(@storage, 'vm-301-disk-1'));
$plugin->free_image(@storage, $_, 0) for names(300)->@*, names(301)->@*;

$plugin->volume_snapshot(@reversed, 'vm-100-disk-0', $_) for qw(Up_1 up_1 later vzdump vzdump);
refused { $plugin->volume_snapshot(@reversed, 'vm-100-disk-0', 'later') } qr/already/;
refused { $plugin->volume_rollback_is_possible(@reversed, 'vm-100-disk-0', 'none') } qr/no snapshot/;
$plugin->volume_snapshot_rollback(@reversed, 'vm-100-disk-0', 'Up_1') for 1 .. 2;
is_deeply([sort keys $plugin->volume_snapshot_info(@reversed, 'vm-100-disk-0')->%*], [qw(Up_1 later up_1 vzdump)]);
is($plugin->clone_image(@reversed, 'vm-100-disk-0', 103, 'later'), 'vm-103-disk-0');

# Another host has crashed with the disk and a snapshot active.
$array->call(PUT => 'named-hosts/pve2.test', { initiators => ['iqn.2026-11.io.gemel.host:pve2.test:0'] });
$array->call(PUT => "volumes/san-1.vm-100-disk-0$_/access/host:pve2.test?lun=auto") for q{}, '@pve.vzdump';
# So has one that an administrator has put into a group.
$array->call(PUT => 'named-hosts/pve3.test', { initiators => ['iqn.2026-11.io.gemel.host:pve3.test:0'] });
$array->call(PUT => 'volumes/san-1.vm-100-disk-0@pve.vzdump/access/host:pve3.test?lun=auto');
{
    local $array->{token_file} = "$folder/unscoped";
    PVE::Storage::Custom::Gemel::Array::_write($array->{token_file}, $unscoped);
    $array->call(PUT => 'host-groups/room', { initiators => ['host:pve3.test'] });
}
is_deeply(names(100), ['vm-100-disk-0']);
$plugin->volume_snapshot_delete(@reversed, 'vm-100-disk-0', $_) for qw(Up_1 up_1 later vzdump vzdump);
is_deeply($array->get('named-hosts/pve3.test/luns')->{luns}, []);
is_deeply($plugin->volume_snapshot_info(@reversed, 'vm-100-disk-0'), {});

is($plugin->create_base(@storage, 'vm-100-disk-0'), 'base-100-disk-0') for 1 .. 2;
is($plugin->clone_image(@reversed, 'base-100-disk-0', 101), "base-100-disk-0/vm-101-disk-$_") for 0, 1;
refused { $plugin->clone_image(@reversed, 'vm-103-disk-0', 104) } qr/only a template/;
is($plugin->rename_volume(@reversed, 'base-100-disk-0/vm-101-disk-1', 103), 'San_1:base-100-disk-0/vm-103-disk-1') for 1 .. 2;
refused { $plugin->rename_volume(@reversed, 'vm-103-disk-0', 101, 'vm-101-disk-0') } qr/exists already/;
refused { $plugin->rename_volume(@reversed, 'vm-109-disk-0', 101, 'vm-101-disk-0') } qr/no volume/;
$array->call(POST => 'volumes/san-1.vm-101-disk-0/detach');
my @all = ('base-100-disk-0', 'base-100-disk-0/vm-101-disk-0', 'base-100-disk-0/vm-103-disk-1', 'vm-103-disk-0');
is_deeply(names(), \@all);
is_deeply([$plugin->parse_volname($all[1])], ['images', 'vm-101-disk-0', 101, 'base-100-disk-0', 100, !1, 'raw']);
$plugin->free_image(@storage, $_, 0) for @all;
is_deeply($array->get('volumes')->{volumes}, []);
$plugin->on_delete_hook(@storage);
is_deeply([glob "$folder/*.pw*"], []);
done_testing;
