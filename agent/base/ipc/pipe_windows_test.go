package ipc

import (
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/acl"
)

func TestCaller(t *testing.T) {
	path, ln := listen(t)
	client, err := Dial(t.Context(), "unix", path)
	must(t, err)
	defer client.Close()
	c, err := ln.Accept()
	must(t, err)
	defer c.Close()
	self, err := windows.GetCurrentProcessToken().GetTokenUser()
	must(t, err)
	if got, want := c.(*pipeConn).Caller(), acl.Name(self.User.Sid.String()); got != want {
		t.Errorf("caller %q, want %q", got, want)
	}
}

func TestPipeOfAnotherAccount(t *testing.T) {
	path := Path(t.TempDir(), "s")
	sa, err := acl.Private()
	must(t, err)
	sa.SecurityDescriptor, err = windows.SecurityDescriptorFromString("O:BUD:(A;;FA;;;WD)")
	must(t, err)
	h, err := windows.CreateNamedPipe(windows.StringToUTF16Ptr(path), windows.PIPE_ACCESS_DUPLEX, 0, 1, 0, 0, 0, sa)
	if errors.Is(err, windows.ERROR_INVALID_OWNER) {
		t.Skip("only Wine lets any user choose the owner")
	}
	must(t, err)
	defer windows.Close(h)
	if _, err := Dial(t.Context(), "unix", path); err == nil || !strings.Contains(err.Error(), "belongs to") {
		t.Errorf("got %v", err)
	}
}

func TestPathIgnoresSpelling(t *testing.T) {
	if a := Path(`C:\Data`, "s"); a != Path("c:/data/", "s") || a == Path(`C:\Other`, "s") {
		t.Error(a)
	}
}
