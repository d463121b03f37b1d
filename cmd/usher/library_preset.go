package main

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

// presetLibrary is one of the libraries that take the place of a site's file share.
type presetLibrary struct {
	name  string
	share string // what its folder on the share is usually called
	holds string
	spec  api.LibrarySpec
}

// temporaryFiles are patterns of files that programs make beside those that they save. They name only the lock files of Git
// and LibreOffice, because uv.lock, renv.lock and the like are part of a project.
func temporaryFiles() []string {
	return []string{"*.tmp", "*.git/*.lock", "*.~lock.*#", "~$*", "*/~$*"}
}

// presetLibraries are what a site needs; "" as prefix is none. Where the site's own programs write, the mode is folder.
func presetLibraries(preset, prefix string) ([]presetLibrary, error) {
	temporary := []string{"*.tmp", "*.lock", "~$*", "*/~$*"} // Qlik Sense keeps a .lock file for each open app.
	var all []presetLibrary
	switch preset {
	case "qlikview":
		// Each server keeps its own settings and licences (.pgo), and small databases that one program at a time may
		// write (.Shared, .TShared).
		ignore := append([]string{"*.pgo", "*.Shared", "*.TShared"}, temporary...)
		all = []presetLibrary{
			{"documents", "Documents", "user documents with their .meta files", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: ignore}},
			{"sources", "SourceDocuments", "source documents and scripts", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: ignore}},
			{"qvd", "QVD", "data that reloads store for each other", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"extensions", "Extensions", "extensions, which only an administrator changes", api.LibrarySpec{Mode: fsm.ModePublish, Ignore: temporary}},
		}
	case "qliksense": // called as the site calls them, so that the directory around them is its root folder
		all = []presetLibrary{
			{"apps", "Apps", "apps", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"staticcontent", "StaticContent", "extensions, images and other content", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"customdata", "CustomData", "connectors", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"archivedlogs", "ArchivedLogs", "logs of all nodes", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
		}
	default:
		return nil, usage("use qlikview or qliksense", "there is no preset %q", preset)
	}
	if prefix != "" {
		for i := range all {
			all[i].name = prefix + "-" + all[i].name
		}
	}
	return all, nil
}

// serves reports whether a library that there is can be the one that the preset would make.
func (p presetLibrary) serves(l *api.Library) bool {
	ignored := func(pattern string) bool { return rules.Ignores(l.Ignore, pattern) } // every pattern fits itself
	return l.Mode == p.spec.Mode && !slices.ContainsFunc(p.spec.Ignore, func(i string) bool { return !ignored(i) })
}

// libraryAddPreset makes the libraries of a preset that are not there yet.
func (c *call) libraryAddPreset(preset, prefix string) error {
	all, err := presetLibraries(preset, prefix)
	if err != nil {
		return err
	}
	there, err := listAll(c, c.api.Libraries)
	if err != nil {
		return err
	}
	old := map[string]*api.Library{}
	for i := range there.Items {
		old[there.Items[i].Name] = &there.Items[i]
	}
	for i := range all {
		p := &all[i]
		ignore := p.spec.Ignore
		if err := c.librarySpec(&p.spec); err != nil {
			return err
		}
		if c.cli.IsSet("ignore") {
			p.spec.Ignore = slices.Concat(ignore, p.spec.Ignore)
		}
		if l := old[p.name]; l != nil && !p.serves(l) {
			return failed("usher library add NAME --preset "+preset+" makes libraries whose names begin with NAME-",
				"there is already a library %s, and its mode or what it ignores does not fit; nothing was made", p.name)
		}
	}
	out := api.List[api.Library]{}
	for _, p := range all {
		l := old[p.name]
		if l == nil {
			made, err := callAPI(c, func(ctx context.Context) (api.Library, error) {
				return c.api.PutLibrary(ctx, p.name, p.spec, api.IfAbsent())
			})
			if err != nil {
				return err
			}
			l = &made
		}
		out.Items = append(out.Items, *l)
	}
	for i, l := range out.Items { // the nodes make their folders at the same time
		if out.Items[i], err = c.awaitFolders(l); err != nil {
			return err
		}
	}
	return c.emit(c.cli, out, func(o *printer) { o.presetMade(all, out.Items) })
}

// presetMade says what was made, where, and how it is filled.
func (o *printer) presetMade(all []presetLibrary, made []api.Library) {
	var rows [][]string
	for i, l := range made {
		folder, same := folderOf(l)
		if !same {
			folder += ", elsewhere on other nodes"
		}
		rows = append(rows, []string{l.Name, cmp.Or(folder, "none yet: usher library status "+l.Name), strconv.Itoa(len(l.Carriers)), l.Mode, all[i].holds})
	}
	o.table([]string{"LIBRARY", "FOLDER", "NODES", "MODE", "FOR"}, rows)
	o.line("\nin mode %s programs may write to the folders, and each keeps a second copy of every file", fsm.ModeFolder)
	o.line("files that are never taken: %s", strings.Join(all[0].spec.Ignore, ", "))
	o.line("\nfill them from the old share, on one of the nodes, as often as you like while the share is in use:")
	for _, p := range all {
		o.line("  usher file put /mnt/share/%s %s --delete", p.share, p.name)
	}
	o.line("docs/migration.md tells how to go on")
}

// folderOf is the path of a library's folder, and whether it is the same on all nodes that have one.
func folderOf(l api.Library) (string, bool) {
	first := ""
	for _, n := range l.Carriers {
		if first == "" {
			first = n.Folder
		} else if n.Folder != "" && n.Folder != first {
			return first, false
		}
	}
	return first, true
}
