package ipc

import (
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestPipeReportsTheCallersAccount(t *testing.T) {
	path, ln := listen(t)
	client, err := Dial(t.Context(), "unix", path)
	testkit.OK(t, err)
	defer client.Close()
	c, err := ln.Accept()
	testkit.OK(t, err)
	defer c.Close()
	self, err := windows.GetCurrentProcessToken().GetTokenUser()
	testkit.OK(t, err)
	if got, want := c.(*pipeConn).Caller(), acl.Name(self.User.Sid.String()); got != want {
		t.Errorf("caller %q, want %q", got, want)
	}
}

func TestDialRefusesAPipeOfAnotherAccount(t *testing.T) {
	path := Path(t.TempDir(), "s")
	sa, err := acl.Private()
	testkit.OK(t, err)
	sa.SecurityDescriptor, err = windows.SecurityDescriptorFromString("O:BUD:(A;;FA;;;WD)")
	testkit.OK(t, err)
	h, err := windows.CreateNamedPipe(windows.StringToUTF16Ptr(path), windows.PIPE_ACCESS_DUPLEX, 0, 1, 0, 0, 0, sa)
	if errors.Is(err, windows.ERROR_INVALID_OWNER) {
		t.Skip("only Wine lets any user choose the owner")
	}
	testkit.OK(t, err)
	defer windows.Close(h)
	if _, err := Dial(t.Context(), "unix", path); err == nil || !strings.Contains(err.Error(), "belongs to") {
		t.Errorf("Dial = %v, want an error that names the pipe's owner", err)
	}
}

func TestPipeNameIgnoresCaseAndSlashes(t *testing.T) {
	if a := Path(`C:\Data`, "s"); a != Path("c:/data/", "s") || a == Path(`C:\Other`, "s") {
		t.Errorf("Path = %s, want the same for c:/data/ and another for another directory", a)
	}
}
