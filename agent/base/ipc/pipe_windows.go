package ipc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/acl"
)

const (
	pipeBuffer  = 64 << 10
	busyPoll    = 5 * time.Millisecond
	busyTimeout = 30 * time.Second
)

type pipeAddr string

func (pipeAddr) Network() string  { return "pipe" }
func (a pipeAddr) String() string { return string(a) }

// pipeListener always holds one unused instance of the pipe, so that no other process can take over the name.
type pipeListener struct {
	addr pipeAddr
	stop windows.Handle // an event that Close sets
	once sync.Once

	mu   sync.Mutex         // held during Accept
	next windows.Handle     // the pipe instance for the next client; 0 after Close
	wait windows.Overlapped // not on the stack, which may move while the kernel writes to it
}

func listenPipe(path string) (net.Listener, error) {
	l := &pipeListener{addr: pipeAddr(path)}
	var err error = windows.ERROR_ACCESS_DENIED // FILE_FLAG_FIRST_PIPE_INSTANCE causes this error if the pipe exists.
	if Find(path) != nil {                      // Wine ignores that flag, so check for the pipe first.
		l.next, err = l.instance(windows.FILE_FLAG_FIRST_PIPE_INSTANCE)
	}
	if errors.Is(err, windows.ERROR_ACCESS_DENIED) {
		err = syscall.EADDRINUSE
	}
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "pipe", Addr: l.addr, Err: err}
	}
	if l.stop, err = windows.CreateEvent(nil, 1, 0, nil); err != nil {
		return nil, errors.Join(err, windows.Close(l.next))
	}
	return l, nil
}

func (l *pipeListener) instance(flags uint32) (windows.Handle, error) {
	name, err := windows.UTF16PtrFromString(string(l.addr))
	if err != nil {
		return 0, err
	}
	sa, err := acl.Private()
	if err != nil {
		return 0, err
	}
	return windows.CreateNamedPipe(name, flags|windows.PIPE_ACCESS_DUPLEX|windows.FILE_FLAG_OVERLAPPED,
		windows.PIPE_TYPE_BYTE|windows.PIPE_REJECT_REMOTE_CLIENTS, windows.PIPE_UNLIMITED_INSTANCES, pipeBuffer, pipeBuffer, 0, sa)
}

func (l *pipeListener) Addr() net.Addr { return l.addr }

func (l *pipeListener) Accept() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next == 0 {
		return nil, net.ErrClosed
	}
	// These two errors mean that a client came before the call. With ERROR_NO_DATA it has left again, and reads will return EOF.
	if err := l.connect(); err != nil && !errors.Is(err, windows.ERROR_PIPE_CONNECTED) && !errors.Is(err, windows.ERROR_NO_DATA) {
		return nil, err
	}
	next, err := l.instance(0)
	if err != nil {
		return nil, err
	}
	c := newConn(l.next, l.addr)
	l.next = next
	return c, nil
}

// connect waits for a client or for Close.
func (l *pipeListener) connect() error {
	event, err := windows.CreateEvent(nil, 1, 0, nil)
	if err != nil {
		return err
	}
	defer windows.Close(event)
	l.wait = windows.Overlapped{HEvent: event}
	if err := windows.ConnectNamedPipe(l.next, &l.wait); !errors.Is(err, windows.ERROR_IO_PENDING) {
		return err
	}
	if first, _ := windows.WaitForMultipleObjects([]windows.Handle{event, l.stop}, false, windows.INFINITE); first != 0 {
		_ = windows.CancelIoEx(l.next, &l.wait) // This fails if a client has just connected, and the call below then succeeds.
	}
	if err = windows.GetOverlappedResult(l.next, &l.wait, new(uint32), true); errors.Is(err, windows.ERROR_OPERATION_ABORTED) {
		return net.ErrClosed
	}
	return err
}

func (l *pipeListener) Close() (err error) {
	l.once.Do(func() {
		err = windows.SetEvent(l.stop)
		l.mu.Lock()
		defer l.mu.Unlock()
		err = errors.Join(err, windows.Close(l.next), windows.Close(l.stop))
		l.next = 0
	})
	return err
}

func dialPipe(ctx context.Context, path string) (net.Conn, error) {
	h, err := openPipe(ctx, path)
	if err == nil {
		if err = checkOwner(h); err == nil {
			return newConn(h, pipeAddr(path)), nil
		}
		_ = windows.Close(h)
	}
	return nil, &net.OpError{Op: "dial", Net: "pipe", Addr: pipeAddr(path), Err: err}
}

// openPipe waits for a free instance. The server may identify this user, but not act as them.
func openPipe(ctx context.Context, path string) (windows.Handle, error) {
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, busyTimeout)
	defer cancel()
	for {
		h, err := windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, 0, nil, windows.OPEN_EXISTING,
			windows.FILE_FLAG_OVERLAPPED|windows.SECURITY_SQOS_PRESENT|windows.SECURITY_IDENTIFICATION, 0)
		if !errors.Is(err, windows.ERROR_PIPE_BUSY) {
			return h, err
		}
		select {
		case <-time.After(busyPoll):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// checkOwner rejects a pipe that an untrusted account owns. Otherwise a user who created the pipe while the agent was stopped would
// receive tokens and secrets.
func checkOwner(h windows.Handle) error {
	sd, err := windows.GetSecurityInfo(h, windows.SE_KERNEL_OBJECT, windows.OWNER_SECURITY_INFORMATION)
	if err != nil {
		return fmt.Errorf("read the pipe's owner: %w", err)
	}
	owner, _, err := sd.Owner()
	if err == nil && !acl.Trusted(owner.String()) {
		err = fmt.Errorf("the pipe belongs to %s instead of usher: stop that account's program", acl.Name(owner.String()))
	}
	return err
}

// pipeConn is one end of a pipe. os.File provides deadlines for overlapped handles.
type pipeConn struct {
	*os.File
	handle windows.Handle
	addr   pipeAddr
}

func newConn(h windows.Handle, addr pipeAddr) *pipeConn {
	return &pipeConn{os.NewFile(uintptr(h), string(addr)), h, addr}
}

func (c *pipeConn) LocalAddr() net.Addr  { return c.addr }
func (c *pipeConn) RemoteAddr() net.Addr { return c.addr }

// Read returns timeouts as a net.Error. Otherwise net/http mistakes the end of each request for a lost connection.
func (c *pipeConn) Read(p []byte) (int, error) {
	n, err := c.File.Read(p)
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = &net.OpError{Op: "read", Net: "pipe", Addr: c.addr, Err: e.Err}
	}
	return n, err
}

// Caller returns the account of the client, or else its process ID. The pipe's access control list has already admitted it.
func (c *pipeConn) Caller() string {
	found := make(chan string)
	go func() { found <- c.clientSID() }()
	if sid := <-found; sid != "" {
		return acl.Name(sid)
	}
	var pid uint32
	_ = windows.GetNamedPipeClientProcessId(c.handle, &pid) // 0 if the client has left
	return fmt.Sprintf("pid-%d", pid)
}

// clientSID returns the client's SID, or "" for an anonymous client. It must run in its own goroutine: if the thread cannot drop the
// client's identity, the thread stays locked and ends with the goroutine.
func (c *pipeConn) clientSID() string {
	runtime.LockOSThread()
	defer func() {
		if windows.RevertToSelf() == nil {
			runtime.UnlockOSThread()
		}
	}()
	if ok, _, _ := windows.NewLazySystemDLL("advapi32.dll").NewProc("ImpersonateNamedPipeClient").Call(uintptr(c.handle)); ok == 0 {
		return ""
	}
	var token windows.Token
	if windows.OpenThreadToken(windows.CurrentThread(), windows.TOKEN_QUERY, true, &token) != nil {
		return ""
	}
	defer token.Close()
	u, err := token.GetTokenUser()
	if err != nil {
		return ""
	}
	return u.User.Sid.String()
}
