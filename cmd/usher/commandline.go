package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
)

// line is a parsed command line.
type line struct {
	path   []*cli.Command // the command and its parents, from the root
	global []string       // global flags, as --name=value
	local  []string       // flags of the command
	args   []string
	help   bool
}

// argv returns the command line in the order that the flag library requires.
func (l line) argv() []string {
	out := append([]string{"usher"}, l.global...)
	for _, c := range l.path {
		out = append(out, c.Name)
	}
	out = append(out, l.local...)
	if len(l.args) > 0 {
		out = append(append(out, "--"), l.args...)
	}
	return out
}

// parseLine parses a command line. A command's flags may appear anywhere after it, and global flags anywhere at all; "--" ends the
// flags. Errors for unknown commands and flags suggest the closest match.
func parseLine(globals []cli.Flag, commands []*cli.Command, args []string) (line, error) {
	a := lineParser{globals: globals, commands: commands, rest: args}
	for len(a.rest) > 0 {
		word := a.rest[0]
		a.rest = a.rest[1:]
		if word == "--" {
			a.args = append(a.args, a.rest...)
			break
		}
		step := a.parseWord
		if strings.HasPrefix(word, "-") && word != "-" {
			step = a.parseFlag
		}
		if err := step(word); err != nil {
			return line{}, err
		}
	}
	if len(a.path) == 0 {
		a.help = true
	}
	return a.line, nil
}

type lineParser struct {
	line
	globals  []cli.Flag
	commands []*cli.Command // the commands that may come next
	rest     []string
}

// parseWord consumes a command name or a positional argument.
func (a *lineParser) parseWord(word string) error {
	if len(a.commands) == 0 {
		a.args = append(a.args, word)
		return nil
	}
	if len(a.path) == 0 && word == "help" {
		a.help = true
		return nil
	}
	for _, c := range a.commands {
		if c.HasName(word) {
			a.path, a.commands = append(a.path, c), c.Subcommands
			return nil
		}
	}
	return unknownCommand(word, a.path, a.commands)
}

func (a *lineParser) parseFlag(word string) error {
	name, value, given := strings.Cut(strings.TrimLeft(word, "-"), "=")
	switch {
	case name == "help" || name == "h":
		a.help = true
		return nil
	case name == "version" && len(a.path) == 0:
		return a.parseWord("version")
	}
	f, local := findFlag(a.flags(), name), true
	if f == nil {
		f, local = findFlag(a.globals, name), false
	}
	if f == nil {
		return a.unknownFlag(name, word)
	}
	full := "--" + f.Names()[0]
	if _, isBool := f.(*cli.BoolFlag); !isBool && !given {
		if len(a.rest) == 0 {
			return usage("write "+full+" VALUE", "%s needs a value", full)
		}
		value, a.rest, given = a.rest[0], a.rest[1:], true
	}
	if given {
		if err := checkValue(f, full, value); err != nil {
			return err
		}
		full += "=" + value
	}
	if local {
		a.local = append(a.local, full)
	} else {
		a.global = append(a.global, full)
	}
	return nil
}

// checkValue rejects a value that the flag library would fail to parse.
func checkValue(f cli.Flag, name, value string) error {
	var err error
	next := ""
	switch f.(type) {
	case *cli.BoolFlag:
		_, err = strconv.ParseBool(value)
		next = "write " + name + " or " + name + "=false"
	case *cli.IntFlag, *cli.IntSliceFlag:
		_, err = strconv.Atoi(value)
		next = "use a whole number"
	case *cli.DurationFlag:
		_, err = time.ParseDuration(value)
		next = "write it like 500ms, 30s or 1h30m"
	}
	if err != nil {
		return usage(next, "%s: invalid value %q", name, value)
	}
	return nil
}

// flags returns the flags of the innermost command parsed so far.
func (a *lineParser) flags() []cli.Flag {
	if len(a.path) == 0 {
		return nil
	}
	return a.path[len(a.path)-1].Flags
}

func findFlag(flags []cli.Flag, name string) cli.Flag {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

func (a *lineParser) unknownFlag(name, word string) error {
	var names []string
	for _, f := range slices.Concat(a.flags(), a.globals) {
		names = append(names, f.Names()[0])
	}
	next := commandName(a.path) + " --help lists the flags"
	if best := config.Closest(name, names); best != "" {
		next = "did you mean --" + best + "?"
	} else if a.takesValue() {
		next = "put -- before a value that begins with -, as in " + commandName(a.path) + " KEY -- " + word
	} else if len(a.path) == 0 {
		next = "write the command first: usher COMMAND --" + name
	}
	typed, _, _ := strings.Cut(word, "=")
	return usage(next, "%s has no flag %s", commandName(a.path), typed)
}

// takesValue reports whether the command's last argument is a setting's value, which may look like a flag.
func (a *lineParser) takesValue() bool {
	return len(a.path) > 0 && strings.HasSuffix(a.path[len(a.path)-1].ArgsUsage, " VALUE")
}

func unknownCommand(word string, path, commands []*cli.Command) error {
	var names []string
	for _, c := range commands {
		names = append(names, c.Name)
	}
	next := commandName(path) + " --help lists the commands"
	if best := config.Closest(word, names); best != "" {
		next = "did you mean " + commandName(path) + " " + best + "?"
	}
	return usage(next, "%s has no command %q", commandName(path), word)
}

// missingCommand returns the error for a command group without a subcommand.
func missingCommand(c *cli.Command) error {
	var names []string
	for _, sub := range c.Subcommands {
		names = append(names, sub.Name)
	}
	return usage("add a subcommand: "+strings.Join(names, ", "), "usher %s is a group of commands", c.Name)
}

func commandName(path []*cli.Command) string {
	name := "usher"
	for _, c := range path {
		name += " " + c.Name
	}
	return name
}

// stringFlag returns a string flag. value is the placeholder that the help shows, such as FILE; see flagHelp.
func stringFlag(name, value, usage string) *cli.StringFlag {
	return &cli.StringFlag{Name: name, Usage: "`" + value + "` " + usage}
}

func withDefault(f *cli.StringFlag, value string) *cli.StringFlag {
	f.Value = value
	return f
}

func boolFlag(name, usage string) *cli.BoolFlag { return &cli.BoolFlag{Name: name, Usage: usage} }

func intFlag(name, usage string) *cli.IntFlag {
	return &cli.IntFlag{Name: name, Usage: "`N` " + usage}
}

func durationFlag(name, usage string) *cli.DurationFlag {
	return &cli.DurationFlag{Name: name, Usage: "`DURATION` " + usage}
}

// inRange makes f reject values below lo or above hi with a usage error, before any request is sent.
func inRange(f *cli.IntFlag, lo, hi int) *cli.IntFlag {
	f.Action = func(_ *cli.Context, v int) error {
		if v < lo || v > hi {
			return usage(fmt.Sprintf("use %d to %d", lo, hi), "--%s %d is out of range", f.Name, v)
		}
		return nil
	}
	return f
}

// durationInRange makes f reject durations below one second or above hi.
func durationInRange(f *cli.DurationFlag, hi time.Duration) *cli.DurationFlag {
	f.Action = func(_ *cli.Context, v time.Duration) error {
		if v < time.Second || v > hi {
			return usage(fmt.Sprintf("use 1s to %s", api.Duration(hi)), "--%s %s is out of range", f.Name, api.Duration(v))
		}
		return nil
	}
	return f
}

// yesFlag returns --yes, which skips the confirmation of a command that cannot be undone.
func yesFlag() cli.Flag { return boolFlag("yes", "do not ask for confirmation") }

// configFlags returns --config and the flags for the named fields of the node configuration, or for all fields if none is named.
func configFlags(only ...string) []cli.Flag {
	flags := []cli.Flag{stringFlag("config", "FILE", "configuration file (YAML); by default "+defaultConfigFile+", if it exists and no --data-dir is given [$USHER_CONFIG]")}
	defaults := config.Defaults(config.Facts{}) // only the defaults that do not depend on the machine
	for _, f := range config.Fields() {
		if len(only) > 0 && !slices.Contains(only, f.Flag) {
			continue
		}
		if f.IsBool() {
			s := boolFlag(f.Flag, f.Help+" [$"+f.Env+"]")
			s.Hidden = f.Hidden
			flags = append(flags, s)
			continue
		}
		usage := "`" + f.Value + "` " + f.Help
		if d := defaults[f.Key].Texts; len(d) == 1 && d[0] != "" {
			usage += " (default " + d[0] + ")"
		}
		usage += " [$" + f.Env + "]"
		if f.Multiple {
			flags = append(flags, &cli.StringSliceFlag{Name: f.Flag, Usage: usage, Hidden: f.Hidden})
			continue
		}
		flags = append(flags, &cli.StringFlag{Name: f.Flag, Usage: usage, Hidden: f.Hidden})
	}
	return flags
}

// arity is how many arguments a command takes.
type arity struct {
	min, max int // a max of -1 means no limit
}

func exactly(n int) arity { return arity{n, n} }

func between(least, most int) arity { return arity{least, most} }

func (a arity) check(c *cli.Context) error {
	n := c.Args().Len()
	name := c.Command.HelpName
	switch {
	case n < a.min:
		return usage("write "+name+" "+c.Command.ArgsUsage, "%s is missing", missingArgument(c.Command.ArgsUsage, n))
	case a.max >= 0 && n > a.max:
		return usage("see "+name+" --help", "unexpected argument %q", c.Args().Get(a.max))
	}
	if n > 0 && c.Args().First() == "" { // probably an unset variable in a script
		return usage("write "+name+" "+c.Command.ArgsUsage, "%s is empty", missingArgument(c.Command.ArgsUsage, 0))
	}
	return nil
}

// missingArgument returns the name of argument n, counted from 0, in a usage string such as "NODE [REASON]".
func missingArgument(usage string, n int) string {
	words := strings.Fields(usage)
	if n >= len(words) {
		return "an argument"
	}
	word := strings.TrimSuffix(words[n], "...")
	if strings.HasPrefix(word, "[") {
		word = strings.Trim(word, "[]")
	}
	return word
}
