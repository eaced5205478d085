package PVE::Storage::Custom::Gemel::Names;

# The names of disks in Proxmox and in the array. Each follows from the other, so renaming a disk is one step.
#
# In the array, a name is PREFIX.NAME. A dot stands before what the array does not allow: `.a` is `A`, `.0` is `_`, `.1` is
# `.`, and `.2` is a `-` at the end.
#
# All scopes share the array's names, and each Proxmox cluster has a guest 100. So if a volume outside the scope has the name,
# it is PREFIX.TAG.NAME, where TAG is a digest of the scope. Any tag is recognized, because a third site may use another scope.

use 5.036;
use Digest::SHA qw(sha256_hex);
use Exporter qw(import);

our @EXPORT_OK = qw(array_name default_prefix labels_of parse_name proxmox_name tagged_name);

my %ESCAPED = (q{_} => '0', q{.} => '1', q{-} => '2', map { uc() => $_ } 'a' .. 'z');
my %UNESCAPED = reverse %ESCAPED;
my $TAG = qr/[[:xdigit:]]{8}/xa;
my $REST = qr/[\w.-]+/xa;

# The parts of a volume's name in Proxmox, untainted. That of a linked clone starts with its template's.
sub parse_name ($volname) {
    my ($base, $base_vmid, $name, $kind, $vmid) =
        $volname =~ m{\A (?: (base-(\d+)-$REST) / )? ((vm|base)-(\d+)-$REST) \z}xa
        or die "'$volname' is not the name of a gemel disk\n";
    return { name => $name, vmid => $vmid, base => $base, base_vmid => $base_vmid, is_base => $kind eq 'base' };
}

sub array_name ($prefix, $name) {
    my ($checked) = $prefix =~ /\A ([a-z\d][a-z\d-]*) \z/xa or die "the gemel-prefix '$prefix' is invalid\n";
    return "$checked." . $name =~ s/([[:upper:]_.] | -\z)/.$ESCAPED{$1}/gxar;
}

sub tagged_name ($array_name, $scope) {
    utf8::encode($scope);
    my ($tag) = sha256_hex($scope) =~ /\A ($TAG)/x;
    return $array_name =~ s/[.]/.$tag./xr;
}

# Returns nothing for the name of any other volume.
sub proxmox_name ($prefix, $array_name) {
    my ($escaped) = $array_name =~ /\A \Q$prefix\E [.] (?: $TAG [.] )? ((?:vm|base)-\d+-$REST) \z/xa or return;
    my $name = $escaped =~ s{[.](.)}{$UNESCAPED{$1} // q{}}gexr;
    return if array_name($prefix, $name) ne "$prefix.$escaped";
    return $name;
}

# The labels that follow from a disk's name. Policies group disks by guest, and leave out scratch disks.
sub labels_of ($volname) {
    my ($name, $vmid) = parse_name($volname)->@{qw(name vmid)};
    my $is_scratch = $name =~ /\A vm-\d+- (?: fleece-\d+ | cloudinit | state-.+ ) \z/x;
    return ('pve-vm' => "$vmid", $is_scratch ? (scratch => 'yes') : ());
}

sub default_prefix ($storeid) {
    return substr lc($storeid) =~ s/[^a-z\d]/-/gxar, 0, 24;
}

1;
