package PVE::Storage::Custom::Gemel::Array;

# The array of one storage, through the `gemel` command. That verifies the certificate, goes on through either node, and
# connects the host's disks. The token is in a file that only root can read, and never in a command line.

use 5.036;

use Fcntl qw(O_CREAT O_TRUNC O_WRONLY);
use JSON qw(decode_json encode_json);

use PVE::Tools qw(run_command);

## no critic (ProhibitPackageVars)
our $PROGRAM = '/usr/bin/gemel';
our $SECRETS = '/etc/pve/priv/storage';
our $MARKERS = '/run/gemel-initiator';
## use critic

# Proxmox ends what takes a minute under its storage lock.
my $TIMEOUT_SECONDS = 25;
my $STATUS_TIMEOUT_SECONDS = 3;
my $NOT_FOUND = 404;
my $OWN_INITIATOR = qr/\A [in]qn[.]2026-11[.]io[.]gemel[.]host:/x;

sub new ($class, $storeid, $scfg) {
    my ($id) = $storeid =~ /\A ([[:alpha:]][\w.-]*) \z/xa or die "'$storeid' is not a storage ID\n";
    my %options = (api => 'gemel-api', portals => 'gemel-portals', protocol => 'gemel-protocol', fingerprint => 'fingerprint');
    my @options;
    for my $option (sort keys %options) {
        my $value = $scfg->{ $options{$option} } // next;
        my ($checked) = $value =~ m{\A ([\w.:,;/\[\] -]+) \z}xa or die "$options{$option} is invalid: '$value'\n";
        push @options, "--$option=$checked";
    }
    return bless { options => \@options, token_file => "$SECRETS/$id.pw", marker => "$MARKERS/proxmox.$id" }, $class;
}

# Saves a token, once the array has accepted it.
sub set_token ($self, $token) {
    my $trial = bless { $self->%*, token_file => "$self->{token_file}.new" }, ref $self;
    mkdir $SECRETS, oct 700;
    _write($trial->{token_file}, "$token\n");
    my $is_saved = eval {
        my $caller = $trial->get('caller');
        die "the token has the role $caller->{role}, but deleting disks needs the role administrator\n"
            if $caller->{role} ne 'administrator';
        die "the token could change every volume of the array: create one with --scope\n" if !$caller->{scope};
        rename $trial->{token_file}, $self->{token_file} or die "cannot write $self->{token_file}: $!\n";
    };
    my $error = $@;
    unlink $trial->{token_file}, $self->{marker};
    die $error if !$is_saved;
    return;
}

sub remove_token ($self) {
    unlink $self->@{qw(token_file marker)};
    return;
}

# Sends a request that does no harm if it is repeated, and returns the answer.
sub call ($self, $method, $path, $body = undef) {
    return $self->_run({}, api => '--repeat', $method, $path, $body ? encode_json($body) : ());
}

sub get ($self, $path) {
    return $self->call(GET => $path);
}

# Returns nothing if the resource does not exist.
sub find ($self, $path) {
    return scalar $self->_run({ is_optional => 1 }, api => GET => $path);
}

sub create ($self, $path, $body) {
    return $self->call(POST => $path, { $body->%*, if_not_exists => \1 });
}

sub remove ($self, $path) {
    $self->_run({ is_optional => 1 }, api => DELETE => $path);
    return;
}

# Gives up soon, because all storages of a host are asked in turn.
sub capacity ($self) {
    return $self->_run({ timeout => $STATUS_TIMEOUT_SECONDS }, api => '--stale', GET => 'capacity');
}

# Takes the exports of one snapshot, or of all of a volume, from the hosts that have left them active.
sub end_exports ($self, $source) {
    my $is_of_source = sub ($origin) { return $origin eq $source || index($origin, "$source\@") == 0 };
    my @exports = grep { $is_of_source->($_->{origin}) } $self->get('volumes?snapshot_export=true')->{volumes}->@*;
    return if !@exports;
    my %wwids = map { $_->{name} => $_->{wwid} } @exports;
    for my $host ($self->get('named-hosts')->{hosts}->@*) {
        next if !grep { $_ =~ $OWN_INITIATOR } $host->{initiators}->@*;
        for my $wwid (grep { defined } @wwids{ $host->{volumes}->@* }) {
            $self->remove("volumes/$wwid/access/host:$host->{name}" =~ m{\A ([\w/:.-]+) \z}xa);
        }
    }
    return;
}

sub initiator ($self, @arguments) {
    return $self->_run({}, initiator => @arguments);
}

# Once after each boot.
sub set_up_host ($self) {
    return if -e $self->{marker};
    $self->_run({ timeout => 2 * $STATUS_TIMEOUT_SECONDS }, initiator => 'setup', '--guest');
    _write($self->{marker}, q{});
    return;
}

# Restores paths and removes dead disks in the background. Problems go to the system log.
sub start_repair ($self) {
    my $script = '("$@" 2>&1 >/dev/null | logger -t gemel) </dev/null >/dev/null 2>&1 &';
    run_command(['/bin/sh', '-c', $script, 'sh', $self->_command($TIMEOUT_SECONDS, initiator => 'repair')]);
    return;
}

sub _command ($self, $timeout, $noun, @arguments) {
    my @options = ($self->{options}->@*, "--token-file=$self->{token_file}", "--timeout=$timeout");
    return ($PROGRAM, '--json', $noun, @options, @arguments);
}

sub _run ($self, $how, @arguments) {
    my ($output, @errors) = (q{});
    my $code = run_command(
        [$self->_command($how->{timeout} // $TIMEOUT_SECONDS, @arguments)],
        outfunc => sub ($line) { $output .= $line },
        errfunc => sub ($line) { push @errors, $line },
        noerr => 1,
    );
    my $answer = length $output ? decode_json($output) : {};
    return if $code && $how->{is_optional} && ($answer->{status} // 0) == $NOT_FOUND;
    die join("\n", @errors ? @errors : "$PROGRAM failed") . "\n" if $code;
    warn "$_\n" for @errors;
    return $answer;
}

sub _write ($path, $text) {
    sysopen my $file, $path, O_WRONLY | O_CREAT | O_TRUNC, oct 600 or die "cannot write $path: $!\n";
    print {$file} $text or die "cannot write $path: $!\n";
    close $file or die "cannot write $path: $!\n";
    return;
}

1;
