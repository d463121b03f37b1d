package apps

import (
	"path"
	"regexp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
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

// dataChanges lists the files in a data folder that the author of a deployment must know about.
type dataChanges struct {
	changed  []string // by the app, so the deployed ones were not copied
	left     []string // the deployment lacks them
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

// notes returns a sentence for each list that is not empty.
func (d dataChanges) notes(app string) (notes []string) {
	add := func(names []string, what, advice string) {
		if len(names) > 0 {
			notes = append(notes, oneLine(what+": "+excerpt.List(names, 10, ", "), maxLine/2)+advice)
		}
	}

	folder := api.AppDataLibrary + "/" + app
	add(d.changed, "kept the files that the app has changed, instead of the deployed ones", "")
	add(d.left, "kept these files, which the deployment lacks but which may be data", "; usher file remove "+folder+"/NAME deletes one")
	add(d.replaced, "replaced these files, which the app had not changed", "; usher file history "+folder+"/NAME lists past versions")
	add(d.returned, "brought back these files, which had been deleted", "; to prevent that, list them in .usherignore")
	return notes
}
