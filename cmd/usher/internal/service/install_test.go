package service

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// fakeWindows records what is done to it.
type fakeWindows struct {
	*commandtest.Fixture
	root, path, calls     string
	rules                 map[string]bool
	startErr, firewallErr error
}

func newFakeWindows(t *testing.T) *fakeWindows {
	t.Helper()
	m := &fakeWindows{Fixture: commandtest.NewFixture(t), root: commandtest.ShortTempDir(t), path: `%SystemRoot%`, rules: map[string]bool{}}
	m.Facts.Home = filepath.Join(m.root, "home")
	m.DefaultConfig = filepath.Join(m.Facts.Home, "usher.yaml")
	m.Executable = m.put(t, "download/usher.exe", "v1")
	m.Tree = func() []*cli.Command {
		return []*cli.Command{commandFor(m.Program, func() (system, error) { return m, nil })}
	}
	return m
}

func (m *fakeWindows) put(t *testing.T, name, text string) string {
	t.Helper()
	return commandtest.PutFile(t, filepath.Join(m.root, name), text, 0o600)
}

func (m *fakeWindows) read(name string) string {
	b, _ := os.ReadFile(filepath.Join(m.root, name))
	return string(b)
}

// expect runs usher service and looks for texts in the calls and the output. Those that begin with ! must be absent.
func (m *fakeWindows) expect(t *testing.T, line string, code int, texts ...string) {
	t.Helper()
	m.calls = ""
	got, out, stderr := m.Do(strings.Fields("service " + line)...)
	all := m.calls + "\n" + out + stderr
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); got != code || strings.Contains(all, text) == absent {
			t.Fatalf("service %s: exit %d, want %d, and %q present: %v\n%s", line, got, code, text, !absent, all)
		}
	}
}

func (m *fakeWindows) call(words ...string) error {
	m.calls += "<" + strings.TrimSpace(strings.Join(words, " ")) + ">"
	return nil
}

func (m *fakeWindows) Close() error         { return nil }
func (m *fakeWindows) programFiles() string { return filepath.Join(m.root, "Program Files") }
func (m *fakeWindows) register(_, account, password string) error {
	return m.call("register", account, password)
}
func (m *fakeWindows) unregister() error                       { return m.call("unregister") }
func (m *fakeWindows) start(context.Context) error             { return cmp.Or(m.call("start"), m.startErr) }
func (m *fakeWindows) stop(context.Context) error              { return m.call("stop") }
func (m *fakeWindows) editPath(edit func(string) string) error { m.path = edit(m.path); return nil }

func (m *fakeWindows) protect(dir string, mask uint32) error {
	right := map[uint32]string{acl.FullControl: "write", acl.ReadAndExecute: "read"}[mask]
	return cmp.Or(m.call(right, filepath.Base(dir)), os.MkdirAll(dir, 0o700))
}

func (m *fakeWindows) firewall(_ context.Context, args ...string) error {
	if args[0] != "add" && !m.rules[args[2]] {
		return fs.ErrNotExist
	}
	m.rules[args[2]] = args[0] != "delete"
	return cmp.Or(m.call(args...), m.firewallErr)
}

func TestServiceCanBeInstalledUpgradedAndUninstalled(t *testing.T) {
	m := newFakeWindows(t)
	m.Vars["USHER_DOOR"] = ":1" // the service does not inherit this variable, so the firewall rule must ignore it
	m.expect(t, "install", 0, "<read home><write data><write logs><write libraries><register>", "--cluster-from", "!<start>",
		"<add rule name=usher-door dir=in action=allow service=usher protocol=TCP localport=8080><stop>")
	// The rule is not limited to the service, because usher join needs it too.
	m.expect(t, "install --cluster-from 10.0.0.0/24,fd00::1", 0,
		"<add rule name=usher-cluster dir=in action=allow protocol=TCP localport=14747 remoteip=10.0.0.0/24,fd00::1>",
		"<add rule name=usher-gossip dir=in action=allow protocol=UDP localport=14747 remoteip=10.0.0.0/24,fd00::1>")

	m.put(t, "home/data/"+datadir.Certificate, "node")
	m.put(t, "home/usher.yaml", "door: {listen: ':81'}")
	m.put(t, "download/usher.exe", "v2")
	m.expect(t, "install", 0, "<set rule name=usher-door new protocol=TCP localport=81>", "localport=14747><stop><start>",
		"!<add", "!warning", "!libraries>")
	if got := m.read("Program Files/usher/usher.exe"); got != "v2" || strings.Count(m.path, ";") != 1 {
		t.Errorf("after the upgrade the program is %q and PATH is %q, want v2 and one added entry", got, m.path)
	}
	m.Executable = filepath.Join(m.programFiles(), "usher", "usher.exe")
	m.expect(t, "install --no-start --no-firewall", 0, "<register><stop>\n")

	m.expect(t, "uninstall", 0, "<stop><unregister><delete rule name=usher-door><delete rule name=usher-cluster><delete rule name=usher-gossip>")
	m.expect(t, "uninstall", 0, "!warning")
	if m.path != `%SystemRoot%` || !config.HasNode(m.Facts.ServiceData()) {
		t.Errorf("after uninstall PATH is %q, want the original one, and the node kept", m.path)
	}
}

func TestInvalidInstallLeavesTheServiceRunning(t *testing.T) {
	m := newFakeWindows(t)
	for line, want := range map[string]string{
		"--cluster-from bi2": "not an IP address", `--account CORP\bi`: "needs a password", "--password-file -": "not needed",
		`--account CORP\bi --password-file -`: "holds no password",
	} {
		m.expect(t, "install "+line, command.ExitUsage, want, "!<")
	}
	m.put(t, "home/usher.yaml", "dor: 1")
	m.expect(t, "install", command.ExitFailed, "usher.yaml:1", "!<stop>")
	for _, dir := range []string{"relative", m.root} {
		m.put(t, "home/usher.yaml", "data_dir: "+dir)
		m.expect(t, "install", command.ExitPermanent, "<read home>\n")
	}
	m.HomeErr = errors.New("it belongs to a user")
	m.expect(t, "install", command.ExitFailed, "!<")
}

func TestInstallReportsFailuresAndKeepsTheOldProgram(t *testing.T) {
	m := newFakeWindows(t)
	m.put(t, "home/data/"+datadir.Certificate, "node")
	m.firewallErr = errors.New("the firewall is off")
	m.expect(t, "install", 0, "open TCP port 8080", "is running")
	m.startErr = errors.New("logon failure")
	m.expect(t, "install", command.ExitFailed, "logon failure")
	m.startErr, m.Executable = nil, m.Executable+".gone"
	m.expect(t, "install", command.ExitFailed, "<stop><start>")
	if m.read("Program Files/usher/usher.exe") != "v1" {
		t.Error("a failed upgrade removed the old program, want it kept")
	}
}

func TestInstallRegistersTheAccountAndItsPassword(t *testing.T) {
	m := newFakeWindows(t)
	m.expect(t, `install --account CORP\bi$`, 0, `<register CORP\bi$>`)
	for _, file := range []string{" ä", "\ufeff ä\n", "\xff\xfe \x00\xe4\x00\r\x00\n\x00"} {
		m.Stdin = strings.NewReader(file)
		m.expect(t, `install --account CORP\bi --password-file -`, 0, `<register CORP\bi  ä>`)
	}
}

func TestInstallMovesAUsersNodeToTheService(t *testing.T) {
	m := newFakeWindows(t)
	m.Facts.UserDir, m.Facts.UserNode = m.root, true
	m.put(t, "usher/login.json", "login")
	m.put(t, "usher/"+datadir.NodeKey, "key")
	dir, err := pki.OpenDir(filepath.Dir(m.put(t, "usher/"+datadir.Certificate, "node")))
	testkit.OK(t, err)
	m.expect(t, "install", 0, "--yes moves it", "!<start>")
	lock, err := dir.Lock()
	testkit.OK(t, err)
	m.expect(t, "install --yes", 0, "was not moved", "!<start>")
	testkit.OK(t, lock.Close())
	m.expect(t, "install --yes", 0, "<write data><stop><start>")
	if config.HasNode(dir.Path()) || m.read("usher/login.json") != "login" {
		t.Error("the old directory still has the node or lost the login, want only the node moved")
	}
}

func TestIsProtectedRejectsLooseACLsAndOtherOwners(t *testing.T) {
	service, backup := acl.Entry{SID: acl.Service, Mask: acl.FullControl}, acl.Entry{SID: "S-1-5-21-1-2-3-1001", Mask: acl.Modify}
	for i, l := range []acl.List{
		{Owner: acl.Administrators, Entries: []acl.Entry{service, backup}},
		{Owner: acl.Administrators, Entries: []acl.Entry{backup}},
		{Owner: acl.Administrators, Entries: []acl.Entry{service, {SID: "S-1-5-32-545", Mask: acl.ReadAndExecute}}},
		{Owner: backup.SID, Entries: []acl.Entry{service}},
	} {
		if isProtected(l, acl.FullControl) != (i == 0) || isProtected(l, acl.ReadAndExecute) {
			t.Errorf("isProtected(%v) is wrong, want %v for full control and false for reading", l, i == 0)
		}
	}
}

func FuzzParsePeers(f *testing.F) {
	f.Add("10.0.0.1, fd00::/8")
	f.Add("fe80::1%a=b")
	f.Fuzz(func(t *testing.T, text string) {
		if list, _ := parsePeers([]string{text}); strings.Trim(list, "0123456789abcdefABCDEF.:/,") != "" {
			t.Errorf("parsePeers() = %q, want only addresses for netsh", list)
		}
	})
}
