package consensus

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
)

// failSyncs permanently makes all sync system calls of this process fail with EIO. Code that never syncs is unaffected.
func failSyncs() error {
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}} // load the system call number
	for _, call := range []uint32{unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNCFS, unix.SYS_MSYNC} {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EIO)})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	runtime.LockOSThread() // stay on this thread until the filter is installed on all threads
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(&program)))
	runtime.KeepAlive(filter)
	if errno != 0 {
		return errno
	}
	return nil
}

// TestDurableWritesFailIfSyncFails makes syncs fail in a child process, and checks that durable writes then fail too. A store that
// did not sync would succeed.
func TestDurableWritesFailIfSyncFails(t *testing.T) {
	const child = "USHER_TEST_FAIL_SYNCS"
	if os.Getenv(child) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestDurableWritesFailIfSyncFails$", "-test.v")
		cmd.Env = append(os.Environ(), child+"=1")
		out, err := cmd.CombinedOutput()
		switch {
		case err != nil:
			t.Fatalf("the child process failed with %v, want success:\n%s", err, out)
		case strings.Contains(string(out), "--- SKIP"):
			t.Skipf("%s", out)
		}
		return
	}
	dir := t.TempDir()
	s, err := disk.Open(dir, zerolog.Nop())
	testkit.OK(t, err)
	snapshot := func() error {
		f := fsm.New(fsm.Options{})
		initial, err := f.Snapshot()
		testkit.OK(t, err)
		_, mem := raft.NewInmemTransport("")
		defer mem.Close()
		sink, err := s.Snapshots.Create(1, 1, 1, raft.Configuration{}, 1, mem)
		if err != nil {
			return err
		}
		_, err = initial.WriteTo(sink)
		return errors.Join(err, sink.Close())
	}
	begun, err := disk.Open(t.TempDir(), zerolog.Nop()) // a segment's first entry is synced differently from later ones
	if err == nil {
		err = begun.Logs.StoreLog(&raft.Log{Index: 1, Term: 1})
	}
	testkit.OK(t, err)
	if err := failSyncs(); err != nil {
		t.Skip("this kernel does not support seccomp filters:", err)
	}
	for _, c := range []struct {
		name  string
		write func() error
	}{
		{"an entry of the log", func() error { return s.Logs.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Data: []byte("x")}}) }},
		{"a later one", func() error { return begun.Logs.StoreLog(&raft.Log{Index: 2, Term: 1}) }},
		{"the term", func() error { return s.Stable.SetUint64([]byte("CurrentTerm"), 2) }},
		{"the vote", func() error { return s.Stable.Set([]byte("LastVoteCand"), []byte("n")) }},
		{"a start", func() error { return s.SetBoot(disk.Boot{Number: 1, Nonce: []byte("n")}) }},
		{"a snapshot", snapshot},
		{"state.cache", func() error { return writeCache(filepath.Join(dir, "state.cache"), fsm.New(fsm.Options{}).View()) }},
	} {
		if err := c.write(); !errors.Is(err, syscall.EIO) {
			t.Errorf("write %s = %v while syncs fail, want EIO", c.name, err)
		}
	}
}
