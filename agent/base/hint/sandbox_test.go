package hint

import (
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

func TestOnlyAReadOnlyDirectoryGetsTheHintForTheUnit(t *testing.T) {
	for cause, want := range map[error]bool{syscall.EROFS: true, syscall.EACCES: false} {
		err := ReadOnly(&fs.PathError{Op: "open", Path: "/data/lock", Err: cause}, "/data")
		if strings.Contains(err.Error(), "ReadWritePaths=/data ") != want {
			t.Errorf("got %q, want the hint: %t", err, want)
		}
	}
}
