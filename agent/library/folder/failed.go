package folder

import (
	"bytes"
	"fmt"
	"io"
	"net/url"
	"path/filepath"
)

// Limits of what SaveLogs keeps for each task.
const (
	maxSavedLogs  = 8
	savedLogBytes = 64 << 10
)

// SaveLogs copies the ends of the logs among the files of a failed run, before they are rolled back. The copy replaces that of the task's
// previous failure. SaveLogs returns its path on this machine, or "" if there is no log.
func (f *Folder) SaveLogs(task string, wrote []string) (string, error) {
	var text bytes.Buffer
	logs := 0
	for _, name := range wrote {
		if !IsLog(name) || logs == maxSavedLogs {
			continue
		}
		file, info := f.openRegular(name)
		if file == nil { // The run has deleted it.
			continue
		}
		logs++
		fmt.Fprintf(&text, "\n==> %s <==\n", name)
		_, err := text.ReadFrom(io.NewSectionReader(file, max(info.Size()-savedLogBytes, 0), savedLogBytes))
		if file.Close(); err != nil {
			return "", err
		}
	}
	if logs == 0 {
		return "", nil
	}
	to := own + "/failed-" + url.QueryEscape(task) + ".log"
	return filepath.Join(f.Dir(), to), f.writeSynced(to, text.Bytes())
}
