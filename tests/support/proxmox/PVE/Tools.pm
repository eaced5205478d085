package PVE::Tools;

# Stands in for Proxmox's way to run a program. As there, a tainted argument is fatal.

use 5.036;
use Exporter qw(import);
use IPC::Open3 qw(open3);
use Scalar::Util qw(tainted);

our @EXPORT_OK = qw(run_command);

# If set, it gets each command first, and returns whether it has dealt with it.
our $INTERCEPT;

sub run_command ($command, %how) {
    tainted($_) and die "insecure argument '$_'\n" for $command->@*;
    return 0 if $INTERCEPT && $INTERCEPT->($command->@*);
    open my $errors, '+>', undef or die $!;
    my $pid = open3(my $input, my $output, '>&' . fileno $errors, $command->@*);
    close $input;
    chomp(my @printed = <$output>);
    waitpid $pid, 0;
    my $code = $? >> 8 || $?;
    seek $errors, 0, 0;
    chomp(my @errors = <$errors>);
    ($how{outfunc} // sub { })->($_) for @printed;
    ($how{errfunc} // sub { })->($_) for @errors;
    die "command failed: @errors\n" if $code && !$how{noerr};
    return $code;
}

1;
