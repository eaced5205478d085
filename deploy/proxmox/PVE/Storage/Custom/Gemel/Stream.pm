package PVE::Storage::Custom::Gemel::Stream;

# The stream format `raw+size` of Proxmox: a disk's size as eight bytes, little-endian, and then its contents.

use 5.036;

use Exporter qw(import);
use Fcntl qw(O_RDONLY O_WRONLY SEEK_END SEEK_SET);
use IO::Handle;
use List::Util qw(min);

our @EXPORT_OK = qw(read_size receive_disk send_disk);

my $CHUNK_BYTES = 1 << 20;
my $PROGRESS_SECONDS = 10;

sub read_size ($input) {
    return unpack 'Q<', _read($input, 8);
}

sub send_disk ($path, $output) {
    sysopen my $disk, $path, O_RDONLY or die "cannot open $path: $!\n";
    my $bytes = sysseek $disk, 0, SEEK_END or die "cannot read $path: $!\n";
    sysseek $disk, 0, SEEK_SET or die "cannot read $path: $!\n";
    _write($output, pack 'Q<', $bytes);
    _copy($disk, $bytes, sub ($chunk, $offset) { _write($output, $chunk) });
    close $disk or die "cannot read $path: $!\n";
    return 1;
}

# Fills a blank disk. A stream that ends early is an error.
sub receive_disk ($input, $path, $bytes) {
    sysopen my $disk, $path, O_WRONLY or die "cannot open $path: $!\n";
    my $store = sub ($chunk, $offset) {
        return if $chunk eq "\0" x length $chunk;
        sysseek $disk, $offset, SEEK_SET or die "cannot write $path: $!\n";
        _write($disk, $chunk);
    };
    _copy($input, $bytes, $store);
    $disk->sync or die "cannot write $path: $!\n";
    close $disk or die "cannot write $path: $!\n";
    return 1;
}

sub _copy ($input, $bytes, $store) {
    my ($offset, $reported) = (0, time);
    while ($offset < $bytes) {
        my $chunk = _read($input, min($CHUNK_BYTES, $bytes - $offset));
        $store->($chunk, $offset);
        $offset += length $chunk;
        next if time - $reported < $PROGRESS_SECONDS;
        $reported = time;
        printf {*STDERR} "copied %d of %d MiB\n", $offset >> 20, $bytes >> 20;
    }
    return;
}

sub _read ($input, $bytes) {
    my $data = q{};
    while (length $data < $bytes) {
        my $count = sysread $input, $data, $bytes - length $data, length $data;
        next if !defined $count && $!{EINTR};
        die "cannot read the disk's contents: $!\n" if !defined $count;
        die "the disk's contents end too early\n" if !$count;
    }
    return $data;
}

sub _write ($output, $data) {
    my $done = 0;
    while ($done < length $data) {
        my $count = syswrite $output, $data, length($data) - $done, $done;
        next if !defined $count && $!{EINTR};
        $done += $count // die "cannot write the disk's contents: $!\n";
    }
    return;
}

1;
