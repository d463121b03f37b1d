package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestArchiveIsReproducibleUnderAnyUmask(t *testing.T) {
	at := time.Date(2026, 12, 19, 18, 0, 0, 0, time.UTC)
	packed := func(modes ...os.FileMode) []byte {
		t.Helper()
		dir := filepath.Join(t.TempDir(), "usher")
		err := errors.Join(os.MkdirAll(filepath.Join(dir, "scripts"), 0o700),
			os.WriteFile(filepath.Join(dir, "scripts", "install.sh"), []byte("#!/bin/sh\n"), modes[0]),
			os.WriteFile(filepath.Join(dir, "LICENSE"), []byte("free"), modes[1]))
		testkit.OK(t, err)
		var b bytes.Buffer
		testkit.OK(t, archive(&b, dir, at))
		return b.Bytes()
	}
	first := packed(0o755, 0o644)
	if !bytes.Equal(first, packed(0o700, 0o600)) {
		t.Error("archives of files with modes 755/644 and 700/600 differ, want identical bytes")
	}
	text, err := gzip.NewReader(bytes.NewReader(first))
	testkit.OK(t, err)
	var got []string
	for files := tar.NewReader(text); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(files)
		testkit.OK(t, err)
		got = append(got, fmt.Sprintf("%s %o %d %d %q", h.Name, h.Mode, h.Uid, h.ModTime.Unix()-at.Unix(), content))
	}
	want := []string{`usher/ 755 0 0 ""`, `usher/LICENSE 644 0 0 "free"`, `usher/scripts/ 755 0 0 ""`, `usher/scripts/install.sh 755 0 0 "#!/bin/sh\n"`}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("entries of the archive (-want +got):\n%s", diff)
	}
}
