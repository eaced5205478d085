# One call of the plugin for the storage `san`, which prints its results. Attaching a disk only maps it to the host.
# Arguments: the gemel program, a folder, the nodes, the fingerprint, the host, the call, and its arguments.

use 5.036;

use PVE::Storage::Custom::GemelPlugin;

my ($program, $folder, $api, $fingerprint, $host, $call, @arguments) = map { /(.*)/ } @ARGV;
%ENV = (PATH => '/usr/bin:/bin');
$PVE::Storage::Custom::Gemel::Array::PROGRAM = $program;
$PVE::Storage::Custom::Gemel::Array::SECRETS = $PVE::Storage::Custom::Gemel::Array::MARKERS = $folder;
$PVE::Storage::Custom::GemelPlugin::GUESTS = $folder;

my $plugin = 'PVE::Storage::Custom::GemelPlugin';
my $scfg = $PVE::Storage::STORAGES{san} = { type => 'gemel', 'gemel-api' => $api, fingerprint => $fingerprint };
my @storage = (san => $scfg);
my $array = PVE::Storage::Custom::Gemel::Array->new(@storage);
my $attached;
$PVE::Tools::INTERCEPT = sub (@words) {
    return 0 if $words[2] ne 'initiator';
    if (grep { $_ eq 'attach' } @words) {
        $attached = $words[-1];
        $array->call(PUT => "volumes/$attached/access/host:$host?lun=auto");
    }
    return 1;
};

sub guest ($name) { return ($plugin->parse_volname($name))[2] }

my %calls = (
    add => sub ($token) { $plugin->on_add_hook(@storage, password => $token); $plugin->activate_storage(@storage) },
    list => sub () { map { $_->{volid} =~ s/^san://r } $plugin->list_images(@storage)->@* },
    alloc => sub ($name) { $plugin->alloc_image(@storage, guest($name), 'raw', $name, 4096) },
    free => sub ($name) { $plugin->free_image(@storage, $name) },
    template => sub ($name) { $plugin->create_base(@storage, $name) },
    clone => sub ($base, $name) { $plugin->clone_image($scfg, 'san', $base, guest($name)) },
    activate => sub ($name) { $plugin->activate_volume(@storage, $name); $attached },
);
say for $calls{$call}->(@arguments);
