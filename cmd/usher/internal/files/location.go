package files

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// location is a parsed LIBRARY/PATH argument. It refers to a file, a folder or, without a path, the whole library.
type location struct {
	library string
	path    string // without a trailing slash
	into    bool   // the argument ended with a slash, so sources go into this folder under their own names
}

func (p location) String() string { return path.Join(p.library, p.path) }

// destination returns the destination for a source with the given name: p/name if p ended with a slash, and otherwise p itself.
func (p location) destination(name string) location {
	if !p.into {
		return p
	}
	return location{library: p.library, path: pathIn(p.library, p.path, name)}
}

// pathIn returns the path that a local file's name gets in a directory of a library.
func pathIn(lib, dir, name string) string {
	return cmp.Or(library.Escaped(lib, dir, name), path.Join(dir, norm.NFC.String(name)))
}

// movedTo returns the path that rel, which is the end of the library's path source, gets below dir. An escaped name has a form of its own at
// the top level.
func movedTo(dir, source, rel string) string {
	_, rest, _ := strings.Cut(rel, "/")
	original := strings.Split(folder.Original(source), "/")[strings.Count(source, "/")-strings.Count(rel, "/")]
	if folder.Original(source) == source || folder.IsPortable(original) {
		return path.Join(dir, rel)
	}
	return path.Join(folder.EscapeIn(path.Clean(dir), original), rest)
}

func parseLocation(text string) (location, error) {
	text = norm.NFC.String(text)
	name, rest, slash := strings.Cut(text, "/")
	if name == "" {
		return location{}, command.Usage("write it like documents/sales.qvw", "%q does not begin with the name of a library", text)
	}
	p := location{library: name, path: library.PathOf(name, strings.TrimSuffix(rest, "/"))}
	p.into = slash && (rest == "" || strings.HasSuffix(rest, "/"))
	if p.path != "" {
		if err := fsm.CheckPath(p.path); err != nil {
			return p, command.Usage("choose another name", "%w", err)
		}
	}
	return p, nil
}

// selection is a location in a library together with the files that it contains.
type selection struct {
	location
	files    []api.File // the file itself, or all files under the folder
	folder   bool       // the location is a folder or the whole library
	revision bool       // the argument specified a revision
}

// isDirectory reports whether a library entry is only a placeholder for the directory that contains it.
func isDirectory(f api.File) bool { return folder.IsDirEntry(f.Path) }

// relative returns a file's path relative to f. If f is a single file, it returns the base name.
func (f selection) relative(file api.File) string {
	if !f.folder {
		return path.Base(file.Path)
	}
	return strings.TrimPrefix(file.Path[len(f.path):], "/") // cut by length, because the case may differ
}

// byPath indexes the files by their case-folded paths.
func (f selection) byPath() map[string]*api.File {
	out := make(map[string]*api.File, len(f.files))
	for i := range f.files {
		out[fsm.FoldPath(f.files[i].Path)] = &f.files[i]
	}
	return out
}

// accepts returns an error if a folder would replace a file at f, or a file would replace a folder.
func (f selection) accepts(folder bool) error {
	switch {
	case len(f.files) == 0 || f.folder == folder:
		return nil
	case folder:
		return command.Usage("choose another name", "%s is a file and cannot be replaced by a folder", f.location)
	}
	return command.Usage("write "+output.ShellQuote(f.String()+"/")+" to put the file into that folder", "%s is a folder", f.location)
}

// find looks up a LIBRARY/PATH or LIBRARY/PATH@REVISION argument. It returns an error if no file matches.
func find(c *command.Call, text string) (selection, error) {
	if path, revision, ok := strings.CutLast(text, "@"); ok && path != "" && isNumber(revision) {
		return findVersion(c, text, path, revision)
	}
	p, err := parseLocation(text)
	if err != nil {
		return selection{}, err
	}
	f, err := findCurrent(c, p)
	if err == nil && len(f.files) == 0 {
		err = notFoundError(c, f.location)
	}
	return f, err
}

func isNumber(text string) bool {
	_, err := strconv.ParseUint(text, 10, 64)
	return err == nil
}

// findVersion looks up a past version. A file whose name actually ends in @REVISION takes precedence.
func findVersion(c *command.Call, whole, text, revision string) (selection, error) {
	p, err := parseLocation(text)
	if err != nil {
		return selection{}, err
	}
	if p.path == "" {
		return selection{}, command.Usage("specify one of its files", "%s is a library, and only files have versions", p.library)
	}
	if same, err := parseLocation(whole); err == nil {
		if f, err := findCurrent(c, same); err != nil || len(f.files) > 0 {
			return f, err
		}
	}
	all, err := c.Request(func(ctx context.Context) (api.FileVersions, error) {
		return c.API.FileVersions(ctx, p.library, p.path)
	})
	if err != nil {
		return selection{}, err
	}
	for _, v := range all.Items {
		if strconv.FormatUint(v.Revision, 10) == revision && !v.Deleted {
			return selection{location: p, files: []api.File{v}, revision: true}, nil
		}
	}
	return selection{}, command.Failed("usher file history "+output.ShellQuote(p.String())+" shows the available versions",
		"%s has no version %s", p, revision)
}

// findCurrent looks up the current files at p. Finding none is not an error.
func findCurrent(c *command.Call, p location) (selection, error) {
	l, err := c.ListAll(func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		return c.API.Files(ctx, p.library, append(opts, api.Below(p.path))...)
	})
	f := selection{location: p, folder: p.path == ""}
	if err != nil || f.folder {
		f.files = l.Items
		return f, err
	}
	folded := fsm.FoldPath(p.path)
	for _, file := range l.Items {
		switch name := fsm.FoldPath(file.Path); {
		case name == folded && !p.into:
			f.path = file.Path
			f.files = []api.File{file}
			return f, nil
		case strings.HasPrefix(name, folded+"/"):
			f.files = append(f.files, file)
		}
	}
	if f.folder = len(f.files) > 0; f.folder { // use the library's capitalization of the path
		f.path = strings.Join(strings.Split(f.files[0].Path, "/")[:strings.Count(p.path, "/")+1], "/")
	}
	return f, nil
}

// notFoundError returns an error that explains why there are no files at p.
func notFoundError(c *command.Call, p location) error {
	if p.path == "" {
		return command.Failed("put files into it with usher file put FILE "+p.library+"/", "library %s is empty", p.library)
	}
	all, err := c.Request(func(ctx context.Context) (api.FileVersions, error) {
		return c.API.FileVersions(ctx, p.library, p.path)
	})
	if err != nil {
		return command.WithNextStep(err, api.CodeNotFound, "usher file list "+p.library+" shows the existing files")
	}
	next := "usher file history " + output.ShellQuote(p.String()) + " shows its past versions"
	if i := slices.IndexFunc(all.Items, func(v api.File) bool { return !v.Deleted }); i >= 0 {
		next = "usher file restore " + output.ShellQuote(p.String()) + "@" + strconv.FormatUint(all.Items[i].Revision, 10) + " restores it"
	}
	return command.Failed(next, "%s was deleted", p)
}
