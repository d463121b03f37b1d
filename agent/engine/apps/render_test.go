package apps

import (
	"context"
	"fmt"
	"io"
	"testing"
)

func TestScriptGetsNoneOfTheAuthorsRenderingCaches(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, reportConfig, "a/r.py", "code", "a/index.qmd", "", "a/parts/two.Rmd", "",
			"a/index_cache/html/x", "", "a/parts/two_cache/x", "", "a/parts/.jupyter_cache/x", "",
			"a/two_cache/own", "", "a/index_files/own", "")

		w.refresh(func(_ context.Context, dir string, _ io.Writer) error {
			files, err := listFiles(dir)
			var paths []string
			for _, f := range files {
				paths = append(paths, f.path)
			}
			w.equal("the script's files", fmt.Sprint(paths), "[index.qmd index_files/own parts/two.Rmd r.py two_cache/own usher-app.yaml]")
			return err
		})
	})
}
