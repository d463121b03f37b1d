package config

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/ipc"
)

func TestWindowsDefaultPathsDependOnTheAccount(t *testing.T) {
	admin := Facts{Windows: true, Root: true, Home: "home", UserDir: "profile"}
	user, old := admin, admin
	user.Root, old.UserNode = false, true
	for _, c := range []struct {
		facts     Facts
		data, log string
	}{
		{admin, "home/data", ""}, {user, "profile/usher", ""}, {old, "profile/usher", ""},
		{old.OfService(), "home/data", "home/logs/usher.log"},
	} {
		cfg, _, err := Merge(Defaults(c.facts))
		if err != nil || filepath.ToSlash(cfg.DataDir) != c.data || filepath.ToSlash(cfg.Log.File) != c.log ||
			(cfg.API.Socket == ipc.ServicePipe) != (c.data == "home/data") {
			t.Errorf("%+v: data directory %q, log %q, socket %q (%v), want %q, %q and the service's pipe only for home/data",
				c.facts, cfg.DataDir, cfg.Log.File, cfg.API.Socket, err, c.data, c.log)
		}
	}
}

func TestDoubleQuotedWindowsPathsGetAHint(t *testing.T) {
	for _, path := range []string{`C:\ProgramData\usher`, `C:\Users`, `D:\data`, `C:\temp`, `C:\new`, `C:\Program Files`, `\\nas\share`} {
		if _, err := Load("f", []byte(`data_dir: "`+path+`"`)); err == nil || !strings.Contains(err.Error(), "use single quotes") {
			t.Errorf("Load of %s in double quotes = %v, want the advice to use single quotes", path, err)
		}
		for _, text := range []string{path, "'" + path + "'", fmt.Sprintf("%q", path)} {
			if l, err := Load("f", []byte("data_dir: "+text)); err != nil || l["data_dir"].Texts[0] != path {
				t.Errorf("Load(%s) = %v, %v, want %s", text, l, err, path)
			}
		}
	}
}

func TestListenErrorNamesTheLikelyCause(t *testing.T) {
	for _, c := range []struct {
		addr  string
		errno syscall.Errno
		want  string
	}{
		{":14747", 10048, "QlikView"}, {":443", 10048, "http.sys"}, {":4242", 10013, "http.sys"}, {":8080", 10048, "program: stop"},
		{":53", syscall.EADDRINUSE, "systemd-resolved"}, {":53", syscall.EACCES, "CAP_NET_BIND_SERVICE"},
	} {
		if err := ListenError("door", c.addr, "--door", c.errno); !strings.Contains(err.Error(), c.want) {
			t.Errorf("ListenError = %v, want it to mention %q", err, c.want)
		}
	}
}
