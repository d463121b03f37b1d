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

// A test that counts on which of two goroutines comes first fails once in hundreds of runs, when the system takes a thread away at
// the wrong moment. To shake tests is to build them with a runtime that does so all the time. Go's own files stay as they are: the
// changes are an overlay.

// hook is the file that is added to package runtime.
//
//go:embed shake.go.txt
var hook []byte

// syncHook is the file that is added to package sync.
const syncHook = "package sync\n\nfunc shake() // in package runtime\n"

// yields are where goroutines meet: the first statement that each of these functions gets.
var yields = []struct{ file, function, statement string }{
	{"runtime/proc.go", "func newproc(", "defer shake()"},
	{"runtime/chan.go", "func chansend(", "defer shake()"},
	{"runtime/chan.go", "func chanrecv(", "defer shake()"},
	{"runtime/chan.go", "func closechan(", "defer shake()"},
	{"runtime/select.go", "func selectgo(", "shake(); defer shake()"},
	{"sync/mutex.go", "func (m *Mutex) Lock(", "shake()"},
	{"sync/mutex.go", "func (m *Mutex) Unlock(", "defer shake()"},
}

// writeOverlay writes the changed files to dir, and returns the path of what go's flag -overlay takes.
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
			return "", fmt.Errorf("%s of this Go has no %q: fit yields in scripts/gotest/shake.go to it", y.file, y.function)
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
