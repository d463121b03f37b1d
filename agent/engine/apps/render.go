package apps

import (
	"cmp"
	_ "embed" // for go:embed
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// This file adapts a script's run to the programs that render reports: knitr, Quarto and Jupyter.

//go:embed render_jupyter.py
var jupyterConfig []byte

// withoutCaches leaves out the results that knitr and Jupyter have saved on the author's machine. Every run would repeat them.
func withoutCaches(files []file) []file {
	caches := map[string]bool{}
	for _, f := range files {
		if ext := path.Ext(f.path); strings.EqualFold(ext, ".qmd") || strings.EqualFold(ext, ".Rmd") {
			caches[strings.TrimSuffix(f.path, ext)+"_cache"] = true
		}
	}

	return slices.DeleteFunc(slices.Clone(files), func(f file) bool {
		for dir := path.Dir(f.path); dir != "."; dir = path.Dir(dir) {
			if caches[dir] || path.Base(dir) == ".jupyter_cache" {
				return true
			}
		}
		return false
	})
}

// prepareJupyter configures the Jupyter that a script may start, with files in the new directory dir. cmd already uses the packages k,
// which may be nil.
func prepareJupyter(cmd *exec.Cmd, dir string, k *packages, isolated bool) error {
	kernel := filepath.Join(dir, "kernels", "python3")
	if err := os.MkdirAll(kernel, 0o700); err != nil {
		return err
	}

	var err error
	if isolated { // Otherwise other apps can read the script's files anyway.
		prependPath(cmd, "JUPYTER_CONFIG_PATH", dir)
		err = os.WriteFile(filepath.Join(dir, "jupyter_config.py"), jupyterConfig, 0o600)
	}
	if k == nil || k.lock == renvLock {
		return err
	}

	// Jupyter looks for templates only in the app's environment, and the node's kernel would lack the app's packages.
	if python, err := exec.LookPath(k.interpreter); err == nil {
		prependPath(cmd, "JUPYTER_PATH", filepath.Join(python, "..", "..", "share", "jupyter"))
	}
	prependPath(cmd, "JUPYTER_PATH", filepath.Join(k.dir, "packages", "share", "jupyter"))
	prependPath(cmd, "JUPYTER_PATH", dir)
	spec := map[string]any{
		"argv": []string{cmd.Args[0], "-m", "ipykernel_launcher", "-f", "{connection_file}"}, "display_name": "Python 3", "language": "python",
	}
	return cmp.Or(err, os.WriteFile(filepath.Join(kernel, "kernel.json"), encode(spec), 0o600))
}
