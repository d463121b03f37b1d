package folder

import (
	"fmt"
	"testing"
)

func TestLargestUndoneFilesGoFirstIfTheyExceedTheirShare(t *testing.T) {
	for free, want := range map[int64]string{1 << 40: "[]", 900: "[{export 100}]", 50: "[{export 100} {older 10}]"} {
		files := []undoneFile{{"order", 1}, {"older", 10}, {"newer", 10}, {"export", 100}}
		if got := fmt.Sprint(beyondShare(files, free)); got != want {
			t.Errorf("with %d bytes free, beyondShare = %s, want %s", free, got, want)
		}
	}
}
