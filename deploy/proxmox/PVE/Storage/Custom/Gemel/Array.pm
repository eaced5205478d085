package PVE::Storage::Custom::Gemel::Array;

# The array of one storage, through the `gemel` command. That verifies the certificate, goes on through either node, and
# connects the host's disks. The token is in a file that only root can read, and never in a command line.

use 5.036;

use Errno ();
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
    my %files = (
        token_file => "$SECRETS/$id.pw",
        scope_file => "$SECRETS/$id.scope",
        marker => "$MARKERS/proxmox.$id",
        review_marker => "$MARKERS/proxmox-reviewed.$id",
    );
    return bless { options => \@options, timeout => $TIMEOUT_SECONDS, %files }, $class;
}

# Saves a token, once the array has accepted it. The check gets the array as that token sees it, and the token's scope.
sub set_token ($self, $token, $check = undef) {
    my $trial = bless { $self->%*, token_file => "$self->{token_file}.new" }, ref $self;
    mkdir $SECRETS, oct 700;
    _write($trial->{token_file}, "$token\n");
    my $is_saved = eval {
        my $caller = $trial->get('caller');
        die "the token has the role $caller->{role}, but deleting disks needs the role administrator\n"
            if $caller->{role} ne 'administrator';
        die "the token could change every volume of the array: create one with --scope\n" if !$caller->{scope};
        $check->($trial, $caller->{scope}) if $check;
        $self->_record_scope($caller->{scope});
        rename $trial->{token_file}, $self->{token_file} or die "cannot write $self->{token_file}: $!\n";
    };
    my $error = $@;
    unlink $trial->{token_file}, $self->@{qw(marker review_marker)};
    die $error if !$is_saved;
    return;
}

sub remove_token ($self) {
    unlink $self->@{qw(token_file scope_file marker review_marker)};
    return;
}

# The scope of the saved token, even if that has been revoked or has expired. Returns nothing if it is unknown.
sub scope ($self) {
    return eval { $self->_with_short_timeout->get('caller')->{scope} } || $self->_recorded_scope;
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

# Sends a request that gives a volume a name. Returns nothing if another volume has it.
sub try_name ($self, $path, $body) {
    return scalar $self->_run({ may_be_taken => 1 }, api => '--repeat', POST => $path, encode_json($body));
}

sub remove ($self, $path) {
    $self->_run({ is_optional => 1 }, api => DELETE => $path);
    return;
}

# Gives up soon, because all storages of a host are asked in turn.
sub capacity ($self) {
    return $self->_run({ timeout => $STATUS_TIMEOUT_SECONDS }, api => '--stale', GET => 'capacity');
}

# The exports of one snapshot, or of all of a volume.
sub exports ($self, $source) {
    my $is_of_source = sub ($origin) { return $origin eq $source || index($origin, "$source\@") == 0 };
    return grep { $is_of_source->($_->{origin}) } $self->get('volumes?snapshot_export=true')->{volumes}->@*;
}

# Refuses a volume or an export that a host is connected to. A host that has died keeps its access, but not its sessions.
sub check_unused ($self, $volume) {
    my $current = $self->find("volumes/$volume->{wwid}" =~ m{\A ([\w/]+) \z}xa);
    return if !$current || !$current->{sessions};
    my $name = $volume->{snapshot_export} ? $volume->{origin} : $volume->{name};
    my @entries = grep { $_->{volume} eq $volume->{name} || $_->{volume} eq $name } $self->get('access')->{entries}->@*;
    my $hosts = join(', ', map { $_->{initiator} } @entries) || 'unknown';
    die "$name is in use by another host ($hosts): stop its guest or backup there. "
        . "If nothing there uses it, run `gemel access deny $name HOST` on a storage node\n";
}

# Takes exports from the hosts that have left them active.
sub end_exports ($self, @exports) {
    return if !@exports;
    my %wwids = map { $_->{name} => $_->{wwid} } @exports;
    for my $host ($self->get('named-hosts')->{hosts}->@*) {
        my @mapped = grep { defined } @wwids{ $host->{volumes}->@* };
        next if !@mapped || !$self->_is_own_host($host);
        for my $wwid (@mapped) {
            $self->remove("volumes/$wwid/access/host:$host->{name}" =~ m{\A ([\w/:.-]+) \z}xa);
        }
    }
    return;
}

sub initiator ($self, @arguments) {
    return $self->_run({}, initiator => @arguments);
}

# Once after each boot. An empty marker is from an earlier release, whose settings are outdated.
sub set_up_host ($self) {
    return if -s $self->{marker};
    $self->_with_short_timeout->initiator('setup', '--guest');
    _write($self->{marker}, "done\n");
    return;
}

# Adds what an earlier release has not recorded, once after each boot or upgrade. The work gets the array, and returns whether
# it is complete. Guests do not depend on it, so after a failure it is only repeated by the next call.
sub review ($self, $work) {
    return if -e $self->{review_marker};
    my $array = $self->_with_short_timeout;
    eval {
        $self->_record_scope($array->get('caller')->{scope}) if !$self->_recorded_scope;
        _write($self->{review_marker}, q{}) if $work->($array);
        1;
    } or warn $@;
    return;
}

# Restores paths and removes dead disks in the background. Problems go to the system log.
sub start_repair ($self) {
    my $script = '("$@" 2>&1 >/dev/null | logger -t gemel) </dev/null >/dev/null 2>&1 &';
    run_command(['/bin/sh', '-c', $script, 'sh', $self->_command($TIMEOUT_SECONDS, initiator => 'repair')]);
    return;
}

# The array hides the initiators of a host to which an administrator has given a group or another volume. It shows the LUNs of
# any host that the scope has registered.
sub _is_own_host ($self, $host) {
    return scalar grep { $_ =~ $OWN_INITIATOR } $host->{initiators}->@* if $host->{initiators}->@*;
    my ($path) = "named-hosts/$host->{name}/luns" =~ m{\A ([\w/.-]+) \z}xa or return;
    return defined $self->_run({ is_optional => 1, may_be_foreign => 1 }, api => GET => $path);
}

sub _with_short_timeout ($self) {
    return bless { $self->%*, timeout => 2 * $STATUS_TIMEOUT_SECONDS }, ref $self;
}

sub _record_scope ($self, $scope) {
    utf8::encode($scope);
    return _write($self->{scope_file}, $scope);
}

sub _recorded_scope ($self) {
    my $path = $self->{scope_file};
    open my $file, '<:encoding(UTF-8)', $path or return $!{ENOENT} ? () : die "cannot read $path: $!\n";
    my $scope = <$file>;
    close $file or die "cannot read $path: $!\n";
    return $scope;
}

sub _command ($self, $timeout, $noun, @arguments) {
    my @options = ($self->{options}->@*, "--token-file=$self->{token_file}", "--timeout=$timeout");
    return ($PROGRAM, '--json', $noun, @options, @arguments);
}

sub _run ($self, $how, @arguments) {
    my ($output, @errors) = (q{});
    my $code = run_command(
        [$self->_command($how->{timeout} // $self->{timeout}, @arguments)],
        outfunc => sub ($line) { $output .= $line },
        errfunc => sub ($line) { push @errors, $line },
        noerr => 1,
    );
    my $answer = length $output ? decode_json($output) : {};
    return if $code && $how->{is_optional} && ($answer->{status} // 0) == $NOT_FOUND;
    return if $code && $how->{may_be_taken} && ($answer->{code} // q{}) eq 'volume-exists';
    return if $code && $how->{may_be_foreign} && ($answer->{code} // q{}) eq 'token-out-of-scope';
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
