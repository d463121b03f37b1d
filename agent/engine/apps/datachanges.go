package apps

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
)

// A file in a data folder may be the app's data even if a deployment has brought it, as when an app moves in with its responses. This
// file decides which files a deployment may delete, and tells the author about the others.

// codeFile leaves out JSON, text and images, in which apps save their data. It is wider than isSource, which makes a deployment fail.
var codeFile = regexp.MustCompile(`(?i)` +
	`\.(py|pyi|r|php|rb|jl|sql|sh|stan|cpp)$|` +
	`\.(html?|css|scss|m?js|jsx|tsx?|map|svg|ico|woff2?|ttf|jinja2?|j2)$|` +
	`\.(ipynb|rmd|qmd|rnw)$|` +
	`\.(ya?ml|toml|ini|cfg|conf|lock|rproj)$|` +
	`^(requirements.*\.txt|(package|package-lock|manifest)\.json|description|dockerfile)$|` +
	`^\.(app-.*|env|renviron|rprofile|python-version|.*ignore)$`)

// isCode reports whether a file is source code, part of a web page, a notebook or configuration.
func isCode(name string) bool { return codeFile.MatchString(path.Base(name)) }

// isInTheWay reports whether a file has the name of a folder of some sorted files, or is in a folder that has the name of one.
func isInTheWay(name string, files []string) bool {
	i, _ := slices.BinarySearch(files, name+"/")
	blocks := i < len(files) && strings.HasPrefix(files[i], name+"/")
	for dir := path.Dir(name); dir != "." && !blocks; dir = path.Dir(dir) {
		_, blocks = slices.BinarySearch(files, dir)
	}
	return blocks
}

// dataChanges lists the files in a data folder that the author of a deployment must know about.
type dataChanges struct {
	changed  []string // by the app, so the deployed ones were not copied
	left     []string // the deployment lacks them
	deleted  []string // likewise; source files are left out
	replaced []string // the app had not changed them
	returned []string // the app had deleted them
}

// noteOverwritten records a file that is deployed again. was is its sum, or empty if it is missing.
func (d *dataChanges) noteOverwritten(name, was string) {
	if was == "" {
		d.returned = append(d.returned, name)
	} else {
		d.replaced = append(d.replaced, name)
	}
}

// report names all the files in the app's log, and returns a summary for the deployment's output.
func (d dataChanges) report(app string, out *output) string {
	const perLine = 10
	var sentences []string
	add := func(names []string, what, advice string) {
		for part := range slices.Chunk(names, perLine) {
			out.note(oneLine(what+": "+strings.Join(part, ", "), maxLine))
		}
		if len(names) > 0 {
			sentences = append(sentences, oneLine(what+": "+excerpt.List(names, perLine, ", "), maxLine/2)+advice)
		}
	}

	file := api.AppDataLibrary + "/" + app + "/NAME"
	add(d.changed, "kept the files that the app has changed, instead of the deployed ones", "")
	add(d.left, "kept these files, which the deployment lacks but which may be data", "; usher file remove "+file+" deletes one")
	add(d.deleted, "deleted these unchanged files, which the deployment lacks", "; usher file history "+file+" lists past versions")
	add(d.replaced, "replaced these files, which the app had not changed", "; usher file history "+file+" lists past versions")
	add(d.returned, "brought back these files, which had been deleted", "; to prevent that, list them in "+glob.IgnoreFile)
	return strings.Join(sentences, ". ")
}
