# The plugin on a Linux host, with real disks. Arguments: the nodes, the fingerprint, the token and the protocol.

use 5.036;
use Test::More;

use PVE::Storage::Custom::GemelPlugin;

%ENV = (PATH => '/usr/sbin:/usr/bin');
$PVE::Storage::Custom::Gemel::Array::SECRETS = '/tmp/secrets';
my $plugin = 'PVE::Storage::Custom::GemelPlugin';
my @storage = (san => { 'gemel-api' => $ARGV[0], fingerprint => $ARGV[1], 'gemel-protocol' => $ARGV[3] });
my @reversed = reverse @storage;
$plugin->on_add_hook(@storage, password => $ARGV[2]);
$plugin->activate_storage(@storage);

sub opened ($mode, $path) {
    open my $file, $mode, $path or die "$path: $!";
    return $file;
}
sub put ($name, $text) { syswrite opened('+<', $plugin->map_volume(@storage, $name)), $text or die $! }
sub start ($name, $snapshot = undef) {
    sysread opened('<', $plugin->map_volume(@storage, $name, $snapshot)), my $text, 3;
    return $text;
}

# Another scope has a volume of this name.
my $disk = $plugin->alloc_image(@storage, 100, 'raw', undef, 528);
put($disk, 'one');
$plugin->volume_snapshot(@reversed, $disk, 'first');
put($disk, 'two');
{
    my $running = opened('<', scalar $plugin->path($storage[1], $disk, 'san'));
    $plugin->volume_resize(@reversed, $disk, 2 << 20, 1);
    is(sysseek($running, 0, 2), 2 << 20);
    like(eval { $plugin->volume_snapshot_rollback(@reversed, $disk, 'first') } // $@, qr/in use/);
}
$plugin->volume_export(@reversed, opened('>', '/tmp/stream'), $disk, 'raw+size', 'first');
is(-s '/tmp/stream', 8 + (2 << 20));
is(start($disk), 'two');
$plugin->volume_snapshot_rollback(@reversed, $disk, 'first');
is(start($disk), 'one');

my @stream = ('raw+size', undef, undef, 0);
is($plugin->volume_import(@reversed, opened('<', '/tmp/stream'), 'base-101-disk-0', @stream), 'san:base-101-disk-0');
my $clone = $plugin->clone_image(@reversed, 'base-101-disk-0', 102);
is(start($clone), 'one');
truncate '/tmp/stream', 4096;
like(eval { $plugin->volume_import(@reversed, opened('<', '/tmp/stream'), $disk, @stream, 1) } // $@, qr/too early/);
$plugin->free_image(@storage, $_, 0) for $disk, $clone, 'base-101-disk-0';
is_deeply($plugin->list_images(@storage), []);
done_testing;
