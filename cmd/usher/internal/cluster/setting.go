package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func settingCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "setting", Usage: "read and change the settings of the whole cluster",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the settings with their current values", ArgsUsage: "[PREFIX]",
				Description: "With PREFIX, such as door., it lists only the settings whose keys begin with it, and explains each.",
				Flags: []cli.Flag{
					command.BoolFlag("changed", "only settings that have been changed from their defaults"),
					command.BoolFlag("long", "also show what each setting accepts and means"),
				},
				Action: p.Action(command.Between(0, 1), settingList),
			},
			{Name: "get", Usage: "print one setting's value", ArgsUsage: "KEY", Action: p.Action(command.Exactly(1), settingGet)},
			{
				Name: "set", Usage: "change a setting on every node", ArgsUsage: "KEY VALUE",
				Description: "Put -- before a value that begins with -:\n  usher setting set KEY -- -1\n" +
					"A secret must be read from a file, because process lists show arguments. The cluster stores it encrypted " +
					"and never shows it:\n  usher setting set user.jwt_secret --file secret.txt\n" +
					"An image is also read from a file:\n  usher setting set site.logo --file logo.png",
				Flags: []cli.Flag{
					command.StringFlag("file", "FILE", "read the value from this file; - is standard input"), command.YesFlag(),
				},
				Action: p.Action(command.Between(1, 2), settingSet),
			},
			{
				Name: "unset", Usage: "reset a setting to its default", ArgsUsage: "KEY", Flags: []cli.Flag{command.YesFlag()},
				Action: p.Action(command.Exactly(1), settingUnset),
			},
			{
				Name: "export", Usage: "print the settings for import",
				Flags:  []cli.Flag{command.BoolFlag("all", "include settings that have their defaults")},
				Action: p.Action(command.Exactly(0), settingExport),
			},
			{
				Name: "import", Usage: "import settings from a file, in one atomic change", ArgsUsage: "FILE",
				Description: "FILE is an export, as YAML or JSON; - is standard input. An export with no settings changes nothing, " +
					"or resets all settings if you use --reset. The import does not affect a paused scheduler or closed " +
					"engines, and --reset does not turn grants off.",
				Flags:  []cli.Flag{command.BoolFlag("reset", "reset the settings that are not in the file"), command.YesFlag()},
				Action: p.Action(command.Exactly(1), settingImport),
			},
			{
				Name: "watch", Usage: "print changes as they happen", ArgsUsage: "[KEY...]",
				Action: p.Action(command.Between(0, -1), settingWatch),
			},
			{
				Name: "history", Usage: "show who changed what", ArgsUsage: "[KEY]",
				Flags:  []cli.Flag{command.LimitFlag()},
				Action: p.Action(command.Between(0, 1), settingHistory),
			},
		},
	}
}

func settingGet(c *command.Call) error {
	s, err := c.InvokeWith(c.API.Setting, c.Arg(0))
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) { o.Line("%s", s.Value) })
}

func settingSet(c *command.Call) error {
	if file := c.CLI.String("file"); file != "" {
		if c.CLI.NArg() > 1 {
			return command.Usage("omit one of them", "VALUE and --file cannot both be given")
		}
		value, err := settingFile(c, file)
		if err != nil {
			return err
		}
		return settingSetTo(c, value)
	}
	if err := command.Exactly(2).Check(c.CLI); err != nil {
		return err
	}
	// An error is ignored here, because the write below reports an unknown key too.
	if s, err := c.API.Setting(c.Ctx, c.Arg(0), api.Stale()); err == nil {
		switch value := c.Arg(1); {
		case s.Type == string(fsm.TypeSecret):
			return command.Usage("write it to a file, and use --file FILE",
				"%s is a secret, and other users on this machine can see command-line arguments", s.Key)
		case s.Type == string(fsm.TypePicture) && value != "" && !strings.HasPrefix(value, "data:"):
			return command.Usage(fmt.Sprintf("usher setting set %s --file %s", s.Key, output.ShellQuote(value)),
				"%s is an image, which must be read from a file", s.Key)
		}
	}
	return settingSetTo(c, c.Arg(1))
}

func settingSetTo(c *command.Call, value string) error {
	return settingWrite(c, func(ctx context.Context) (api.Setting, error) {
		return c.API.SetSetting(ctx, c.Arg(0), value)
	})
}

// settingFile reads the setting's new value from a file.
func settingFile(c *command.Call, file string) (string, error) {
	if c.Arg(0) == string(fsm.ACMERoot) {
		return readRoots(c, file)
	}
	if s, err := c.API.Setting(c.Ctx, c.Arg(0), api.Stale()); err == nil && s.Type == string(fsm.TypePicture) {
		return c.ReadLogo(file)
	}
	return pki.ReadSecret(file, "", c.StdinReader(c.Ctx))
}

func settingUnset(c *command.Call) error {
	return settingWrite(c, func(ctx context.Context) (api.Setting, error) {
		return c.API.UnsetSetting(ctx, c.Arg(0))
	})
}

func settingWrite(c *command.Call, write func(context.Context) (api.Setting, error)) error {
	s, err := c.Request(write)
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) {
		o.Line("%s is %s (%s)", s.Key, output.QuoteEmpty(s.Value), s.Source)
		o.Warnings(s.Warnings)
	})
}

func settingExport(c *command.Call) error {
	s, err := c.InvokeWith(c.API.ExportSettings, c.CLI.Bool("all"))
	if err != nil {
		return err
	}
	if s.Settings == nil {
		s.Settings = map[string]string{}
	}
	text, err := clusterfile.FormatSettings(s)
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) { o.Write(text) })
}

// maxSettingFile is the size limit for a settings file in bytes, which matches the API's limit.
const maxSettingFile = 1 << 20

func settingImport(c *command.Call) error {
	s, err := readSettings(c, c.Arg(0))
	if err != nil {
		return err
	}
	others, send := "", c.API.ImportSettings
	if s.Reset = c.CLI.Bool("reset"); s.Reset {
		if err := c.Confirm("%s", resetQuestion(len(s.Settings))); err != nil {
			return err
		}
		others = "; all others were reset to their defaults"
	} else if len(s.Settings) == 0 { // there is nothing to import, so only read the current settings
		send = func(ctx context.Context, _ api.Settings, opts ...api.Option) (api.Settings, error) {
			return c.API.ExportSettings(ctx, false, opts...)
		}
	}
	out, err := c.Request(func(ctx context.Context) (api.Settings, error) { return send(ctx, s) })
	if err != nil {
		return err
	}
	return c.Print(out, func(o *output.Printer) {
		o.Line("set: %s%s", output.Plural(len(s.Settings), "setting"), others)
		o.Warnings(out.Warnings)
	})
}

func resetQuestion(named int) string {
	if named == 0 {
		return "the file has no settings: reset all to their defaults"
	}
	return fmt.Sprintf("set %s and reset all others to their defaults", output.Plural(named, "setting"))
}

// readSettings reads an exported settings file. The YAML parser also accepts JSON.
func readSettings(c *command.Call, path string) (api.Settings, error) {
	text, err := c.ReadImport(path, maxSettingFile)
	if err != nil {
		return api.Settings{}, err
	}
	s, err := clusterfile.ParseSettings(text)
	if err != nil {
		return s, command.ImportError(path, "use the format of usher setting export", err)
	}
	return s, nil
}

func settingHistory(c *command.Call) error {
	l, err := c.NewestItems(c.CLI.Int("limit"), func(ctx context.Context, opts ...api.Option) (api.List[api.Audit], error) {
		return c.API.SettingHistory(ctx, c.Arg(0), opts...)
	})
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, a := range l.Items {
			rows = append(rows, []string{output.Time(a.At), a.Actor, output.NodeName(a.Via), a.Target, changeText(a), outcomeText(a)})
		}
		o.Table([]string{"AT", "WHO", "VIA", "SETTING", "CHANGE", "OUTCOME"}, rows)
	})
}

// settingWatch prints changes to settings as they happen. An interrupt ends it without an error.
func settingWatch(c *command.Call) error {
	keys := c.CLI.Args().Slice()
	var before map[string]api.Setting
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Setting], error) {
		return api.All(ctx, c.API.Settings, opts...)
	}
	err := api.Watch(c.Ctx, list, func(l api.List[api.Setting]) error {
		now := ByKey(l.Items)
		if err := unknownKeys(keys, now); err != nil {
			return err
		}
		changes := settingChanges(before, now, keys)
		before = now
		for _, ch := range changes {
			if err := printChange(c, addAuthor(c, ch, l.Revision)); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// ByKey indexes settings by their keys.
func ByKey(all []api.Setting) map[string]api.Setting {
	m := make(map[string]api.Setting, len(all))
	for _, s := range all {
		m[s.Key] = s
	}
	return m
}

func unknownKeys(keys []string, all map[string]api.Setting) error {
	for _, k := range keys {
		if _, ok := all[k]; !ok {
			return command.Failed("see usher setting list", "there is no setting %q", k)
		}
	}
	return nil
}

// SettingChange is one line of the output of usher setting watch.
type SettingChange struct {
	At     time.Time `json:"at"`
	Key    string    `json:"key"`
	Old    string    `json:"old"`
	Value  string    `json:"value"`
	Source string    `json:"source"`
	By     string    `json:"by,omitempty"`
}

// addAuthor fills in who reset a setting to its default, and when. It searches the history, because an unset setting has no row of
// its own. revision is the revision at which the change was seen.
func addAuthor(c *command.Call, ch SettingChange, revision uint64) SettingChange {
	if ch.Source != api.SourceDefault {
		return ch
	}
	l, err := c.InvokeWith(c.API.SettingHistory, ch.Key)
	if err != nil {
		return ch // the change is shown without an author
	}
	for _, a := range l.Items {
		if a.Revision <= revision && a.Code == "" {
			ch.By, ch.At = a.Actor, a.At
			break
		}
	}
	return ch
}

// settingChanges returns the differences between two listings, limited to keys if any are given. If before is nil, there are none.
func settingChanges(before, now map[string]api.Setting, keys []string) []SettingChange {
	var out []SettingChange
	for key, s := range now {
		old, known := before[key]
		if !known || old.Modified == s.Modified && old.Value == s.Value && old.Source == s.Source {
			continue
		}
		if len(keys) > 0 && !slices.Contains(keys, key) {
			continue
		}
		out = append(out, SettingChange{At: s.At, Key: key, Old: old.Value, Value: s.Value, Source: s.Source, By: s.By})
	}
	slices.SortFunc(out, func(a, b SettingChange) int { return strings.Compare(a.Key, b.Key) })
	return out
}

func printChange(c *command.Call, ch SettingChange) error {
	if ch.At.IsZero() {
		ch.At = c.Now()
	}
	if c.CLI.String("output") == command.FormatJSON {
		return c.EmitJSONLine(ch)
	}
	return c.Print(ch, func(o *output.Printer) {
		by := ""
		if ch.By != "" {
			by = " by " + ch.By
		}
		if ch.Source == api.SourceDefault {
			by += " (default)"
		}
		o.Line("%s  %s  %s -> %s%s", ch.At.UTC().Format("15:04:05Z"), ch.Key, output.QuoteEmpty(ch.Old), output.QuoteEmpty(ch.Value), by)
	})
}

func settingList(c *command.Call) error {
	l, err := c.ListAll(c.API.Settings)
	if err != nil {
		return err
	}
	prefix, changed := c.Arg(0), c.CLI.Bool("changed")
	l.Items = slices.DeleteFunc(l.Items, func(s api.Setting) bool { return !strings.HasPrefix(s.Key, prefix) })
	if prefix != "" && len(l.Items) == 0 {
		return command.Failed("usher setting list shows all keys", "no setting begins with %q", prefix)
	}
	l.Items = slices.DeleteFunc(l.Items, func(s api.Setting) bool { return changed && s.Source == api.SourceDefault })
	long := prefix != "" || c.CLI.Bool("long")
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		head := []string{"KEY", "VALUE", "SOURCE", "ACCEPTS", "MEANING"}
		if !long {
			head = head[:3]
		}
		var rows [][]string
		for _, s := range l.Items {
			if s.Type == string(fsm.TypeSize) {
				s.Value = withSizeUnit(s.Value)
			}
			rows = append(rows, []string{s.Key, output.QuoteEmpty(s.Value), s.Source, s.Accepts, s.Help}[:len(head)])
		}
		if o.Width == 0 {
			o.Width = output.ReadableWidth // a wrapped row keeps its key, value and source in the first line, for grep
		}
		o.Table(head, rows)
		if !long && !changed {
			o.Line("\nusher setting list PREFIX explains the settings that begin with PREFIX, and --long explains all.")
		}
	})
}

// withSizeUnit writes a number of bytes with the largest unit that divides it. Nothing is rounded, so that the result can be
// passed to usher setting set.
func withSizeUnit(value string) string {
	n, _ := strconv.ParseUint(value, 10, 63)
	for _, unit := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n /= 1024
		value = strconv.FormatUint(n, 10) + unit
	}
	return value
}
