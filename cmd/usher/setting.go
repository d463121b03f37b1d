package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) settingCommand() *cli.Command {
	return &cli.Command{
		Name: "setting", Usage: "read and change the settings of the whole cluster",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the settings with their current values", ArgsUsage: "[PREFIX]",
				Description: "With PREFIX, such as door., it lists only the settings whose keys begin with it, and explains each.",
				Flags:       []cli.Flag{boolFlag("changed", "only settings that have been changed from their defaults"), boolFlag("long", "also show what each setting accepts and means")},
				Action:      p.action(between(0, 1), (*call).settingList),
			},
			{Name: "get", Usage: "print one setting's value", ArgsUsage: "KEY", Action: p.action(exactly(1), (*call).settingGet)},
			{
				Name: "set", Usage: "change a setting on every node", ArgsUsage: "KEY VALUE",
				Description: "Put -- before a value that begins with -:\n  usher setting set KEY -- -1\n" +
					"A secret must be read from a file, because process lists show arguments. The cluster stores it encrypted " +
					"and never shows it:\n  usher setting set user.jwt_secret --file secret.txt\n" +
					"An image is also read from a file:\n  usher setting set site.logo --file logo.png",
				Flags:  []cli.Flag{stringFlag("file", "FILE", "read the value from this file; - is standard input"), yesFlag()},
				Action: p.action(between(1, 2), (*call).settingSet),
			},
			{Name: "unset", Usage: "reset a setting to its default", ArgsUsage: "KEY", Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).settingUnset)},
			{
				Name: "export", Usage: "print the settings for import",
				Flags:  []cli.Flag{boolFlag("all", "include settings that have their defaults")},
				Action: p.action(exactly(0), (*call).settingExport),
			},
			{
				Name: "import", Usage: "import settings from a file, in one atomic change", ArgsUsage: "FILE",
				Description: "FILE is an export, as YAML or JSON; - is standard input. An export with no settings changes nothing, " +
					"or resets all settings if you use --reset. The import does not affect a paused scheduler or closed " +
					"engines, and --reset does not turn grants off.",
				Flags:  []cli.Flag{boolFlag("reset", "reset the settings that are not in the file"), yesFlag()},
				Action: p.action(exactly(1), (*call).settingImport),
			},
			{
				Name: "watch", Usage: "print changes as they happen", ArgsUsage: "[KEY...]",
				Action: p.action(between(0, -1), (*call).settingWatch),
			},
			{
				Name: "history", Usage: "show who changed what", ArgsUsage: "[KEY]",
				Flags:  []cli.Flag{limitFlag()},
				Action: p.action(between(0, 1), (*call).settingHistory),
			},
		},
	}
}

func limitFlag() cli.Flag {
	return inRange(withDefaultInt(intFlag("limit", "show at most N, 1 to 1000, newest first"), 50), 1, 1000)
}

// quoteEmpty formats a setting's value for display, and shows an empty value as a pair of quotes.
func quoteEmpty(value string) string {
	if value == "" {
		return `""`
	}
	return settingText(value)
}

func (c *call) settingGet() error {
	s, err := invokeWith(c, c.api.Setting, c.arg(0))
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) { o.line("%s", s.Value) })
}

func (c *call) settingSet() error {
	if file := c.cli.String("file"); file != "" {
		if c.cli.NArg() > 1 {
			return usage("omit one of them", "VALUE and --file cannot both be given")
		}
		value, err := c.settingFile(file)
		if err != nil {
			return err
		}
		return c.settingSetTo(value)
	}
	if err := exactly(2).check(c.cli); err != nil {
		return err
	}
	// An error is ignored here, because the write below reports an unknown key too.
	if s, err := c.api.Setting(c.ctx, c.arg(0), api.Stale()); err == nil {
		switch value := c.arg(1); {
		case s.Type == string(fsm.TypeSecret):
			return usage("write it to a file, and use --file FILE", "%s is a secret, and other users on this machine can see command-line arguments", s.Key)
		case s.Type == string(fsm.TypePicture) && value != "" && !strings.HasPrefix(value, "data:"):
			return usage(fmt.Sprintf("usher setting set %s --file %s", s.Key, shellQuote(value)), "%s is an image, which must be read from a file", s.Key)
		}
	}
	return c.settingSetTo(c.arg(1))
}

func (c *call) settingSetTo(value string) error {
	return c.settingWrite(func(ctx context.Context, widen api.Option) (api.Setting, error) {
		return c.api.SetSetting(ctx, c.arg(0), value, widen)
	})
}

// settingFile reads the setting's new value from a file.
func (c *call) settingFile(file string) (string, error) {
	if s, err := c.api.Setting(c.ctx, c.arg(0), api.Stale()); err == nil && s.Type == string(fsm.TypePicture) {
		return c.readLogo(file)
	}
	return pki.ReadSecret(file, "", c.stdinReader(c.ctx))
}

func (c *call) settingUnset() error {
	return c.settingWrite(func(ctx context.Context, widen api.Option) (api.Setting, error) {
		return c.api.UnsetSetting(ctx, c.arg(0), widen)
	})
}

func (c *call) settingWrite(write func(context.Context, api.Option) (api.Setting, error)) error {
	s, err := callGuarded(c, write)
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) {
		o.line("%s is %s (%s)", s.Key, quoteEmpty(s.Value), s.Source)
		for _, w := range s.Warnings {
			o.line("warning: %s", w)
		}
	})
}

func (c *call) settingExport() error {
	s, err := invokeWith(c, c.api.ExportSettings, c.cli.Bool("all"))
	if err != nil {
		return err
	}
	if s.Settings == nil {
		s.Settings = map[string]string{}
	}
	text, err := yaml.Marshal(map[string]any{"settings": s.Settings})
	if err != nil {
		return fmt.Errorf("print settings: %w", err)
	}
	return c.printResult(s, func(o *printer) { o.Write(text) })
}

// maxSettingFile is the size limit for a settings file in bytes, which matches the API's limit.
const maxSettingFile = 1 << 20

func (c *call) settingImport() error {
	s, err := c.readSettings(c.arg(0))
	if err != nil {
		return err
	}
	others, send := "", c.api.ImportSettings
	if s.Reset = c.cli.Bool("reset"); s.Reset {
		if err := c.confirm("%s", resetQuestion(len(s.Settings))); err != nil {
			return err
		}
		others = "; all others were reset to their defaults"
	} else if len(s.Settings) == 0 { // there is nothing to import, so only read the current settings
		send = func(ctx context.Context, _ api.Settings, opts ...api.Option) (api.Settings, error) {
			return c.api.ExportSettings(ctx, false, opts...)
		}
	}
	out, err := callGuarded(c, func(ctx context.Context, widen api.Option) (api.Settings, error) { return send(ctx, s, widen) })
	if err != nil {
		return err
	}
	return c.printResult(out, func(o *printer) {
		o.line("set: %s%s", plural(len(s.Settings), "setting"), others)
		for _, w := range out.Warnings {
			o.line("warning: %s", w)
		}
	})
}

func resetQuestion(named int) string {
	if named == 0 {
		return "the file has no settings: reset all to their defaults"
	}
	return fmt.Sprintf("set %s and reset all others to their defaults", plural(named, "setting"))
}

// readSettings reads an exported settings file. The YAML parser also accepts JSON.
func (c *call) readSettings(path string) (api.Settings, error) {
	text, err := c.readImport(path, maxSettingFile)
	if err != nil {
		return api.Settings{}, err
	}
	s, err := parseSettings(text)
	if err != nil {
		return s, importError(path, "use the format of usher setting export", err)
	}
	return s, nil
}

// parseSettings is strict about the structure, but takes values as written: the cluster validates
// them.
func parseSettings(text []byte) (api.Settings, error) {
	s := api.Settings{Settings: map[string]string{}}
	whole, err := yamlfile.Read(text)
	if err != nil {
		return s, err
	}
	if whole == nil {
		return s, errors.New("the file is empty: an export without settings is {settings: {}}")
	}
	keys, err := yamlfile.Pairs(whole)
	if err != nil {
		return s, err
	}
	var settings *yaml.Node
	for _, k := range keys {
		switch k.Key {
		case "settings":
			settings = k.Value
		case "reset", "warnings": // JSON output includes these keys; ignore them, because only --reset may cause a reset
		default:
			return s, fmt.Errorf("line %d: %.64q is not a key of an export: put settings under the key settings", k.Line, k.Key)
		}
	}
	if settings == nil || settings.Kind != yaml.MappingNode { // it may be empty, but not missing
		return s, errors.New("the key settings is missing, or is not a map")
	}
	values, err := yamlfile.Pairs(settings)
	if err != nil {
		return s, err
	}
	for _, v := range values {
		if v.Value.Kind != yaml.ScalarNode || yamlfile.IsNull(v.Value) {
			return s, fmt.Errorf("line %d: %s needs one value", v.Line, v.Key)
		}
		s.Settings[v.Key] = v.Value.Value
	}
	return s, nil
}

func (c *call) settingHistory() error {
	l, err := newestItems(c, c.cli.Int("limit"), func(ctx context.Context, opts ...api.Option) (api.List[api.Audit], error) {
		return c.api.SettingHistory(ctx, c.arg(0), opts...)
	})
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, a := range l.Items {
			rows = append(rows, []string{formatTime(a.At), a.Actor, nodeName(a.Via), a.Target, changeText(a), outcomeText(a)})
		}
		o.table([]string{"AT", "WHO", "VIA", "SETTING", "CHANGE", "OUTCOME"}, rows)
	})
}

// settingWatch prints changes to settings as they happen. An interrupt ends it without an error.
func (c *call) settingWatch() error {
	keys := c.cli.Args().Slice()
	var before map[string]api.Setting
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Setting], error) {
		return api.All(ctx, c.api.Settings, opts...)
	}
	err := api.Watch(c.ctx, list, func(l api.List[api.Setting]) error {
		now := byKey(l.Items)
		if err := unknownKeys(keys, now); err != nil {
			return err
		}
		changes := settingChanges(before, now, keys)
		before = now
		for _, ch := range changes {
			if err := c.printChange(c.addAuthor(ch, l.Revision)); err != nil {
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

func byKey(all []api.Setting) map[string]api.Setting {
	m := make(map[string]api.Setting, len(all))
	for _, s := range all {
		m[s.Key] = s
	}
	return m
}

func unknownKeys(keys []string, all map[string]api.Setting) error {
	for _, k := range keys {
		if _, ok := all[k]; !ok {
			return failed("see usher setting list", "there is no setting %q", k)
		}
	}
	return nil
}

// settingChange is one line of the output of usher setting watch.
type settingChange struct {
	At     time.Time `json:"at"`
	Key    string    `json:"key"`
	Old    string    `json:"old"`
	Value  string    `json:"value"`
	Source string    `json:"source"`
	By     string    `json:"by,omitempty"`
}

// addAuthor fills in who reset a setting to its default, and when. It searches the history, because an unset setting has no row of
// its own. revision is the revision at which the change was seen.
func (c *call) addAuthor(ch settingChange, revision uint64) settingChange {
	if ch.Source != api.SourceDefault {
		return ch
	}
	l, err := invokeWith(c, c.api.SettingHistory, ch.Key)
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
func settingChanges(before, now map[string]api.Setting, keys []string) []settingChange {
	var out []settingChange
	for key, s := range now {
		old, known := before[key]
		if !known || old.Modified == s.Modified && old.Value == s.Value && old.Source == s.Source {
			continue
		}
		if len(keys) > 0 && !slices.Contains(keys, key) {
			continue
		}
		out = append(out, settingChange{At: s.At, Key: key, Old: old.Value, Value: s.Value, Source: s.Source, By: s.By})
	}
	slices.SortFunc(out, func(a, b settingChange) int { return strings.Compare(a.Key, b.Key) })
	return out
}

func (c *call) printChange(ch settingChange) error {
	if ch.At.IsZero() {
		ch.At = c.now()
	}
	if c.cli.String("output") == formatJSON {
		return c.emitJSONLine(ch)
	}
	return c.printResult(ch, func(o *printer) {
		by := ""
		if ch.By != "" {
			by = " by " + ch.By
		}
		if ch.Source == api.SourceDefault {
			by += " (default)"
		}
		o.line("%s  %s  %s -> %s%s", ch.At.UTC().Format("15:04:05Z"), ch.Key, quoteEmpty(ch.Old), quoteEmpty(ch.Value), by)
	})
}
