package main

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestZipIsReproducibleAndKeepsContent(t *testing.T) {
	var out [2]bytes.Buffer
	for i, mode := range []fs.FileMode{0o600, 0o755} {
		dir := filepath.Join(t.TempDir(), "usher")
		testkit.OK(t, os.CopyFS(dir, fstest.MapFS{"usher.exe": {Data: []byte("MZ"), Mode: mode}}))
		testkit.OK(t, run(t.Context(), []string{"zip", "-time", "1700000000", dir}, &out[i]))
	}
	if !bytes.Equal(out[0].Bytes(), out[1].Bytes()) {
		t.Error("zip files of a binary with modes 600 and 755 differ, want identical bytes")
	}
	files, err := zip.NewReader(bytes.NewReader(out[0].Bytes()), int64(out[0].Len()))
	testkit.OK(t, err)
	if b, err := fs.ReadFile(files, "usher/usher.exe"); err != nil || string(b) != "MZ" || files.File[0].Modified.Unix() != 1700000000 {
		t.Errorf("usher.exe in the zip file = %q, modified %v, %v, want MZ and the given time", b, files.File[0].Modified, err)
	}
}
