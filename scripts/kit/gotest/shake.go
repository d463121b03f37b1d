package main

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A test that depends on the order of two goroutines fails once in hundreds of runs, when the OS preempts a thread at the wrong
// moment. Shaking builds the tests with a runtime that yields constantly. The changes are applied as a build overlay, so the Go
// installation is not modified.

// hook is the file that is added to package runtime.
//
//go:embed shake.go.txt
var hook []byte

// syncHook is the file that is added to package sync.
const syncHook = "package sync\n\nfunc shake() // in package runtime\n"

// yields lists the synchronization functions to patch, and the statement to insert at the start of each.
var yields = []struct{ file, function, statement string }{
	{"runtime/proc.go", "func newproc(", "defer shake()"},
	{"runtime/chan.go", "func chansend(", "defer shake()"},
	{"runtime/chan.go", "func chanrecv(", "defer shake()"},
	{"runtime/chan.go", "func closechan(", "defer shake()"},
	{"runtime/select.go", "func selectgo(", "shake(); defer shake()"},
	{"sync/mutex.go", "func (m *Mutex) Lock(", "shake()"},
	{"sync/mutex.go", "func (m *Mutex) Unlock(", "defer shake()"},
}

// writeOverlay writes the patched files to dir, and returns the path to pass to go's -overlay flag.
func writeOverlay(ctx context.Context, dir string) (string, error) {
	root, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("find Go's sources: %w", err)
	}
	src := filepath.Join(strings.TrimSpace(string(root)), "src")
	files := map[string][]byte{"runtime/shake.go": hook, "sync/shake.go": []byte(syncHook)}
	for _, y := range yields {
		text, read := files[y.file]
		if !read {
			if text, err = os.ReadFile(filepath.Join(src, y.file)); err != nil {
				return "", fmt.Errorf("read Go's sources: %w", err)
			}
		}
		if files[y.file] = prepend(text, y.function, y.statement); files[y.file] == nil {
			return "", fmt.Errorf("%s in this Go version has no %q: update yields in scripts/kit/gotest/shake.go", y.file, y.function)
		}
	}
	var overlay struct{ Replace map[string]string }
	overlay.Replace = map[string]string{}
	for name, text := range files {
		path := filepath.Join(dir, strings.ReplaceAll(name, "/", "-"))
		if err := os.WriteFile(path, text, 0o600); err != nil {
			return "", fmt.Errorf("write overlay: %w", err)
		}
		overlay.Replace[filepath.Join(src, name)] = path
	}
	list, err := json.Marshal(overlay)
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "overlay.json"), list, 0o600)
	}
	if err != nil {
		return "", fmt.Errorf("write overlay: %w", err)
	}
	return filepath.Join(dir, "overlay.json"), nil
}

// prepend makes a statement the first of a function, on the line of its brace, so that lines keep their numbers. It returns nil if
// there is no such function.
func prepend(text []byte, function, statement string) []byte {
	before, rest, found := bytes.Cut(text, []byte("\n"+function))
	signature, body, opens := bytes.Cut(rest, []byte("{\n"))
	if !found || !opens {
		return nil
	}
	return fmt.Appendf(nil, "%s\n%s%s{ %s\n%s", before, function, signature, statement, body)
}
