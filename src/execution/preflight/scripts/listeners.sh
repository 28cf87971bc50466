# Defines a listener that stands in for a server before dkc is installed. Debian and SUSE have Perl, and RHEL has Python.
# The arguments are the address, the port, the lifetime in seconds, and a path that must keep existing. The listener
# prints its process id and detaches. It returns one TLS record to each client, which tests both directions.
# shellcheck disable=SC2016,SC2034 # Perl expands the variables, and machine.sh runs the programs.
perl_listener='
use IO::Select; use IO::Socket::IP;
my ($host, $port, $seconds, $owner) = @ARGV;
my $listener = IO::Socket::IP->new(LocalHost => $host, LocalPort => $port, Listen => 128, ReuseAddr => 1,
  GetAddrInfoFlags => 0) or exit 1;
my $pid = fork // exit 1;
if ($pid) { print "listener $pid\n"; exit }
open STDOUT, ">", "/dev/null"; alarm $seconds; $SIG{PIPE} = "IGNORE";
my ($sockets, %received) = IO::Select->new($listener);
while (-e $owner) {
  for my $socket ($sockets->can_read(0.2)) {
    if ($socket == $listener) { $sockets->add($listener->accept || next); next }
    my $count = sysread $socket, my $part, 65536;
    my $record = $received{$socket} .= $part;
    next if $count && (length($record) < 5 || length($record) < 5 + unpack("x3n", $record));
    syswrite $socket, $record; delete $received{$socket}; $sockets->remove($socket); close $socket;
  }
}'
python_listener='
import os, select, signal, socket, sys, threading
host, port, seconds, owner = sys.argv[1:5]
family, _, _, _, address = socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM)[0]
listener = socket.socket(family)
listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
listener.bind(address)
listener.listen(128)
pid = os.fork()
if pid:
    print("listener", pid)
    sys.exit()
os.dup2(2, 1)
signal.alarm(int(seconds))
def echo(client):
    with client:
        header = client.recv(5, socket.MSG_WAITALL)
        client.sendall(header + client.recv(int.from_bytes(header[3:], "big"), socket.MSG_WAITALL))
while os.path.exists(owner):
    if select.select([listener], [], [], 0.2)[0]:
        threading.Thread(target=echo, args=listener.accept()[:1], daemon=True).start()'
