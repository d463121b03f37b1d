package pki

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func TestOpenDirRemovesPublicAccessOnlyFromEmptyDirectory(t *testing.T) {
	for file, want := range map[string]struct{ opens, public bool }{
		"": {true, false}, "notes": {false, true}, datadir.NodeKey: {true, true},
	} {
		dir := filepath.Join(t.TempDir(), "data")
		err := acl.MkdirAll(dir)
		if file != "" {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, file), nil, 0o600))
		}
		testkit.OK(t, errors.Join(err, acl.Grant(dir, acl.Entry{SID: "S-1-1-0", Mask: acl.Modify})))
		_, err = OpenDir(dir)
		if l, _ := acl.Read(dir); (err == nil) != want.opens || (len(l.Public(acl.AnyAccess)) > 0) != want.public {
			t.Errorf("with the file %q: OpenDir = %v and the access list is %v, want %+v", file, err, l, want)
		}
	}
}
