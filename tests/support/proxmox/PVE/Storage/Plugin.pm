package PVE::Storage::Plugin;

# Stands in for the base class of Proxmox's storage plugins, and for the storage configuration.

use 5.036;

our @SHARED_STORAGE;

sub find_free_diskname ($class, $storeid, $scfg, $vmid) {
    my $taken = join q{ }, map { "$_->{volid} " } $class->list_images($storeid, $scfg, $vmid)->@*;
    my $number = 0;
    $number++ while $taken =~ /-$vmid-disk-$number /;
    return "vm-$vmid-disk-$number";
}

sub cluster_lock_storage ($class, $storeid, $is_shared, $timeout, $work) {
    return $work->();
}

package PVE::Storage;

our ($VERSION_OF_API, %STORAGES) = (11);

sub APIVER () { return $VERSION_OF_API }
sub config () { return { ids => \%STORAGES } }

1;
