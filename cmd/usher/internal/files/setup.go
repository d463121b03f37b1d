package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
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
// are those of Git, LibreOffice and Microsoft Office, because uv.lock, renv.lock and similar files are part of a project.
func temporaryFiles() []string {
	return []string{"*.tmp", "*.git/*.lock", "*.~lock.*#", "~$*", "*/~$*"}
}

// oldFiles matches the copy that QlikView keeps while it replaces a document. Libraries from earlier presets do not ignore it.
const oldFiles = "*.Oldfile"

// presetLibraries returns the libraries of a preset, with an optional name prefix. Libraries that the product writes to use folder
// mode.
func presetLibraries(preset, prefix string) ([]presetLibrary, error) {
	// Patterns of temporary files, which are not replicated. For example, Qlik Sense keeps a .lock file for each open app.
	temporary := []string{"*.tmp", "*.lock", "~$*", "*/~$*"}
	var all []presetLibrary
	switch preset {
	case "qlikview":
		// Each QlikView server keeps its own settings and licenses (.pgo), and small databases that only one program at a time may
		// write (.Shared, .TShared).
		ignore := append([]string{"*.pgo", "*.Shared", "*.TShared", oldFiles}, temporary...)
		all = []presetLibrary{
			{"documents", "Documents", "user documents with their .meta files", api.LibrarySpec{
				Mode: fsm.ModeFolder, Ignore: append([]string{"*.pgo", oldFiles}, temporary...),
				OneWriter: []string{"*.Shared", "*.TShared"},
			}},
			{"sources", "SourceDocuments", "source documents and scripts", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: ignore}},
			{"qvd", "QVD", "data that reloads store for each other", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"extensions", "Extensions", "extensions, which only an administrator changes", api.LibrarySpec{
				Mode: fsm.ModePublish, Ignore: temporary,
			}},
		}
	case "qliksense": // The libraries have Qlik Sense's own folder names.
		all = []presetLibrary{
			{"apps", "Apps", "apps", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"staticcontent", "StaticContent", "extensions, images and other content", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"customdata", "CustomData", "connectors", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
			{"archivedlogs", "ArchivedLogs", "logs of all nodes", api.LibrarySpec{Mode: fsm.ModeFolder, Ignore: temporary}},
		}
	default:
		return nil, command.Usage("use qlikview or qliksense", "there is no preset %q", preset)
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
	// A pattern matches its own text, so it can be tested like a file name.
	ignored := func(pattern string) bool { return library.Ignores(l.Ignore, pattern) }
	return l.Mode == p.spec.Mode && !slices.ContainsFunc(p.spec.Ignore, func(i string) bool { return i != oldFiles && !ignored(i) })
}

// libraryAddPreset creates the libraries of a preset that do not exist yet.
func libraryAddPreset(c *command.Call, preset, prefix string) error {
	all, err := presetLibraries(preset, prefix)
	if err != nil {
		return err
	}
	there, err := c.ListAll(c.API.Libraries)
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
		if err := librarySpec(c, &p.spec); err != nil {
			return err
		}
		if c.CLI.IsSet("ignore") {
			p.spec.Ignore = slices.Concat(ignore, p.spec.Ignore)
		}
		// Without support for files with one writer, these files must not be replicated at all.
		if len(p.spec.OneWriter) > 0 && !c.CLI.IsSet("one-writer") && !supportsOneWriter(p.spec) {
			p.spec.Ignore, p.spec.OneWriter = slices.Concat(p.spec.Ignore, p.spec.OneWriter), nil
		}
		if l := old[p.name]; l != nil && !p.serves(l) {
			return command.Failed("usher library add NAME --preset "+preset+" creates libraries whose names begin with NAME-",
				"library %s already exists, and its mode or ignore patterns do not match the preset; nothing was created", p.name)
		}
	}
	out := api.List[api.Library]{}
	for _, p := range all {
		l := old[p.name]
		if l == nil {
			made, err := c.Request(func(ctx context.Context) (api.Library, error) {
				return c.API.PutLibrary(ctx, p.name, p.spec, api.IfAbsent())
			})
			if err != nil {
				return err
			}
			l = &made
		}
		out.Items = append(out.Items, *l)
	}
	for i, l := range out.Items { // wait only now, so that the nodes create all folders concurrently
		if out.Items[i], err = awaitFolders(c, l); err != nil {
			return err
		}
	}
	return c.Print(out, func(o *output.Printer) { printPreset(o, preset, all, out.Items) })
}

// supportsOneWriter reports whether the flags allow a preset's files with one writer.
func supportsOneWriter(s api.LibrarySpec) bool {
	return s.Mode == fsm.ModeFolder && !slices.ContainsFunc(s.OneWriter, func(p string) bool { return library.Ignores(s.Ignore, p) })
}

// printPreset prints the preset's libraries, their folders, and how to fill them.
func printPreset(o *output.Printer, preset string, all []presetLibrary, made []api.Library) {
	var rows [][]string
	for i, l := range made {
		folder, same := FolderOf(l)
		if !same {
			folder += ", different on other nodes"
		}
		rows = append(rows, []string{
			l.Name, cmp.Or(folder, "none yet: usher library status "+l.Name), strconv.Itoa(len(l.Carriers)), l.Mode, all[i].holds,
		})
	}
	o.Table([]string{"LIBRARY", "FOLDER", "NODES", "MODE", "FOR"}, rows)
	o.Line("\nin mode %s programs may write to the folders, and each keeps a second copy of every file", fsm.ModeFolder)
	o.Line("ignored files: %s", strings.Join(all[0].spec.Ignore, ", "))
	if shared := made[0].OneWriter; len(shared) > 0 {
		o.Line("files with one writer: %s; this has not been tested with the real product", strings.Join(shared, ", "))
	}
	if preset == "qliksense" {
		o.Line("\nQlik Sense's nodes need their file share and its locks: keep it, and use these libraries only for a copy of it")
		o.Line("see docs/qlik/migration.md for a library of QVD files")
		return
	}
	o.Line("\nto copy the files from the old share, run these commands on one node; you can repeat them while the share is in use:")
	for _, p := range all {
		o.Line("  usher file put /mnt/share/%s %s --delete", p.share, p.name)
	}
	o.Line("see docs/qlik/migration.md for the next steps")
}

// FolderOf returns the path of a library's folder, and whether it is the same on all nodes that have one.
func FolderOf(l api.Library) (string, bool) {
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

// libraryPrepareCommand returns usher library prepare, which the installation packages and install.sh run.
func libraryPrepareCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "prepare", Usage: "create the directory for libraries on this machine", ArgsUsage: "[DIR]",
		Description: "DIR is " + agent.DefaultLibraryDir() + " by default. Files created in it belong to the group, so that both the " +
			"agent and engines that run as other users can read and write them. The installation packages run this command for " +
			"you. An existing directory is not changed, except on Windows, where --group names the engines' account or group " +
			"and gives it access.",
		Flags: []cli.Flag{command.WithDefault(command.StringFlag("group", "GROUP",
			"group name or ID; the agent's user must be a member"), "usher")},
		Action: p.PlainAction(libraryPrepare),
	}
}

func libraryPrepare(p *command.Program, c *cli.Context) error {
	if err := command.Between(0, 1).Check(c); err != nil {
		return err
	}
	dir := agent.DefaultLibraryDir()
	if c.Args().Present() {
		dir = c.Args().First()
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return fmt.Errorf("find directory: %w", err)
	}
	if p.Facts.Windows {
		return prepareWithACL(p, c, dir)
	}
	group, err := groupID(c.String("group"))
	if err != nil {
		return err
	}
	switch info, err := os.Stat(dir); {
	case err == nil && !info.IsDir():
		return command.Failed("choose another directory, and set library.dir to it", "%s is not a directory", dir)
	case err == nil:
		fmt.Fprintf(p.Stderr, "%s already exists and was not changed\n", dir)
		return nil
	}
	switch err := makeSharedDir(dir, group); {
	case errors.Is(err, os.ErrPermission):
		return command.Failed("run the command with sudo", "create %s: %w", dir, err)
	case errors.Is(err, os.ErrNotExist):
		return command.Failed(fmt.Sprintf("mount the disk at %[1]s or create %[1]s, then try again", filepath.Dir(dir)),
			"create %s: %s does not exist", dir, filepath.Dir(dir))
	case errors.Is(err, errors.ErrUnsupported):
		return command.Failed("choose a directory on another file system, and set library.dir to it",
			"create %s: this operating system or file system does not support POSIX access control lists: %w", dir, err)
	case err != nil:
		return fmt.Errorf("create %s: %w", dir, err)
	}
	fmt.Fprintf(p.Stderr, "created %s for libraries; group %s can use them\n", dir, c.String("group"))
	return nil
}

// prepareWithACL creates dir on Windows, and adds the service and the engines' account to its access control list.
func prepareWithACL(p *command.Program, c *cli.Context, dir string) error {
	if p.HomeErr != nil && !c.Args().Present() {
		return p.HomeErr
	}
	if info, err := os.Stat(dir); err == nil && !info.IsDir() {
		return command.Failed("choose another directory, and set library.dir to it", "%s is not a directory", dir)
	}
	entries, who := []acl.Entry{{SID: acl.Service, Mask: acl.FullControl}}, "the service"
	if c.IsSet("group") {
		sid, err := acl.Lookup(c.String("group"))
		if err != nil {
			return command.Usage(`write the account or group as DOMAIN\name`, "--group %s: %w", c.String("group"), err)
		}
		entries, who = append(entries, acl.Entry{SID: sid, Mask: acl.Modify}), who+" and "+acl.Name(sid)
	}
	for _, e := range entries {
		if err := cmp.Or(acl.MkdirAll(dir), acl.Grant(dir, e)); err != nil {
			return command.Failed("check the path, and run the command with "+hint.Local().Privileged, "%w", err)
		}
	}
	fmt.Fprintf(p.Stderr, "%s can use the libraries in %s\n", who, dir)
	return nil
}

// groupID resolves a group name or number to a group ID.
func groupID(name string) (int, error) {
	text := name
	if g, err := user.LookupGroup(name); err == nil {
		text = g.Gid
	}
	id, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, command.Usage("getent group lists the groups", "--group %s: there is no such group on this machine", name)
	}
	return int(id), nil
}
