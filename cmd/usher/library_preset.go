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

// presetLibrary is one of the libraries that replace a site's file share.
type presetLibrary struct {
	name  string
	share string // the usual name of the corresponding folder on the share
	holds string
	spec  api.LibrarySpec
}

// temporaryFiles returns patterns for the temporary files that programs create while saving. The only lock files that they match
// are Git's and LibreOffice's, because uv.lock, renv.lock and similar files are part of a project.
func temporaryFiles() []string {
	return []string{"*.tmp", "*.git/*.lock", "*.~lock.*#", "~$*", "*/~$*"}
}

// presetLibraries returns the libraries of a preset, with an optional name prefix. Libraries that the product writes to use folder
// mode.
func presetLibraries(preset, prefix string) ([]presetLibrary, error) {
	temporary := []string{"*.tmp", "*.lock", "~$*", "*/~$*"} // Qlik Sense keeps a .lock file for each open app.
	var all []presetLibrary
	switch preset {
	case "qlikview":
		// Each QlikView server keeps its own settings and licenses (.pgo), and small databases that only one program at a time may
		// write (.Shared, .TShared).
		ignore := append([]string{"*.pgo", "*.Shared", "*.TShared"}, temporary...)
		all = []presetLibrary{
			{"documents", "Documents", "user documents with their .meta files", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: ignore}},
			{"sources", "SourceDocuments", "source documents and scripts", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: ignore}},
			{"qvd", "QVD", "data that reloads store for each other", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"extensions", "Extensions", "extensions, which only an administrator changes", api.LibrarySpec{Mode: fsm.ModePublish, Ignore: temporary}},
		}
	case "qliksense": // The libraries have Qlik Sense's own folder names, so that their parent directory can be its root folder.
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

// serves reports whether an existing library is compatible with the one that the preset would create.
func (p presetLibrary) serves(l *api.Library) bool {
	ignored := func(pattern string) bool { return rules.Ignores(l.Ignore, pattern) } // every pattern matches itself
	return l.Mode == p.spec.Mode && !slices.ContainsFunc(p.spec.Ignore, func(i string) bool { return !ignored(i) })
}

// libraryAddPreset creates the libraries of a preset that do not exist yet.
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
			return failed("usher library add NAME --preset "+preset+" creates libraries whose names begin with NAME-",
				"library %s already exists, and its mode or ignore patterns do not match the preset; nothing was created", p.name)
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
	for i, l := range out.Items { // wait only now, so that the nodes create all folders concurrently
		if out.Items[i], err = c.awaitFolders(l); err != nil {
			return err
		}
	}
	return c.printResult(out, func(o *printer) { o.preset(all, out.Items) })
}

// preset prints the preset's libraries, their folders, and how to fill them.
func (o *printer) preset(all []presetLibrary, made []api.Library) {
	var rows [][]string
	for i, l := range made {
		folder, same := folderOf(l)
		if !same {
			folder += ", different on other nodes"
		}
		rows = append(rows, []string{l.Name, cmp.Or(folder, "none yet: usher library status "+l.Name), strconv.Itoa(len(l.Carriers)), l.Mode, all[i].holds})
	}
	o.table([]string{"LIBRARY", "FOLDER", "NODES", "MODE", "FOR"}, rows)
	o.line("\nin mode %s programs may write to the folders, and each keeps a second copy of every file", fsm.ModeFolder)
	o.line("ignored files: %s", strings.Join(all[0].spec.Ignore, ", "))
	o.line("\nto copy the files from the old share, run these commands on one node; you can repeat them while the share is in use:")
	for _, p := range all {
		o.line("  usher file put /mnt/share/%s %s --delete", p.share, p.name)
	}
	o.line("see docs/migration.md for the next steps")
}

// folderOf returns the path of a library's folder, and whether it is the same on all nodes that have one.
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
