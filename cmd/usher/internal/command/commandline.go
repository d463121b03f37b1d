package command

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm/peer"
)

// Line is a parsed command line.
type Line struct {
	path   []*cli.Command // the command and its parents, from the root
	global []string       // global flags, as --name=value
	local  []string       // flags of the command
	args   []string
	help   bool

	warnings []string // about values that a later one has replaced
}

// Argv returns the command line in the order that the flag library requires.
func (l Line) Argv() []string {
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

// ParseLine parses a command line. A command's flags may appear anywhere after it, and global flags anywhere at all; "--" ends the
// flags. Errors for unknown commands and flags suggest the closest match.
func ParseLine(globals []cli.Flag, commands []*cli.Command, args []string) (Line, error) {
	a := lineParser{globals: globals, commands: commands, rest: args, values: map[cli.Flag]string{}}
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
			return Line{}, err
		}
	}
	if len(a.path) == 0 {
		a.help = true
	}

	for _, f := range a.replaced {
		name := f.Names()[0]
		warning := fmt.Sprintf("--%s takes one value, but was given different ones; using the last", name)
		if !slices.Contains(confidentialFlags, name) {
			warning += fmt.Sprintf(", %q", a.values[f])
		}
		a.warnings = append(a.warnings, warning)
	}
	return a.Line, nil
}

// confidentialFlags may hold a secret, such as a webhook's URL, which must not reach a script's log.
var confidentialFlags = []string{"body", "control", "serial", "url"}

type lineParser struct {
	Line
	globals  []cli.Flag
	commands []*cli.Command // the commands that may come next
	rest     []string
	values   map[cli.Flag]string // the latest value of each flag that takes only one
	replaced []cli.Flag          // the flags that have had different values
}

// synonyms maps the words that other tools or other commands use to the commands that they stand for.
var synonyms = map[string]string{"ls": "list", "rm": "remove", "delete": "remove", "add": "create", "create": "add", "logs": "log"}

// findCommand returns the command that has the name word, or else the one that word is a synonym of, or nil.
func findCommand(commands []*cli.Command, word string) *cli.Command {
	for _, name := range []string{word, synonyms[word]} {
		if i := slices.IndexFunc(commands, func(c *cli.Command) bool { return c.HasName(name) }); i >= 0 {
			return commands[i]
		}
	}
	return nil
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
	if c := findCommand(a.commands, word); c != nil {
		a.path, a.commands = append(a.path, c), c.Subcommands
		return nil
	}
	return unknownCommand(word, a.path, a.commands)
}

func (a *lineParser) parseFlag(word string) error {
	name, value, given := strings.Cut(strings.TrimLeft(word, "-"), "=")
	switch {
	case name == "help" || name == "h":
		a.help = true
		return nil
	case (name == "version" || name == "v") && len(a.path) == 0:
		return a.parseWord("version")
	case name == "o":
		name = "output"
	case name == "json" && !given:
		name, value, given = "output", FormatJSON, true
	}
	f, local := findFlag(a.flags(), name), true
	if f == nil {
		f, local = findFlag(a.globals, name), false
	}
	if f == nil && word == "--yes" && len(a.commands) == 0 { // A script need not know which commands ask.
		return nil
	}
	if f == nil {
		return a.unknownFlag(name, word)
	}

	full := "--" + f.Names()[0]
	if _, isBool := f.(*cli.BoolFlag); !isBool && !given {
		if len(a.rest) == 0 {
			return Usage("write "+full+" VALUE", "%s needs a value", full)
		}
		value, a.rest, given = a.rest[0], a.rest[1:], true
	}

	checked := "true"
	if given {
		var err error
		if checked, err = checkValue(f, full, value); err != nil {
			return err
		}
		full += "=" + checked
	}
	if err := a.noteValue(f, checked); err != nil {
		return err
	}

	if local {
		a.local = append(a.local, full)
	} else {
		a.global = append(a.global, full)
	}
	return nil
}

// noteValue records a flag's value, because the flag library keeps only the last one without a word.
func (a *lineParser) noteValue(f cli.Flag, value string) error {
	if list, ok := f.(cli.DocGenerationSliceFlag); ok && list.IsSliceFlag() {
		return nil
	}

	earlier, isRepeated := a.values[f]
	a.values[f] = value
	if !isRepeated || earlier == value {
		return nil
	}

	if text, ok := f.(*cli.StringFlag); ok && text.Category == onlyOnce {
		return Usage("use a separate "+a.path[0].Name+" for each value",
			"--%s takes one value, but was given %q and %q", text.Name, earlier, value)
	}
	if !slices.Contains(a.replaced, f) {
		a.replaced = append(a.replaced, f)
	}
	return nil
}

// checkValue returns a flag's value in a form that the flag library can parse, or a usage error.
func checkValue(f cli.Flag, name, value string) (string, error) {
	var err error
	next := ""

	switch f.(type) {
	case *cli.BoolFlag:
		var is bool
		if is, err = strconv.ParseBool(value); err == nil {
			value = strconv.FormatBool(is)
		}
		next = "write " + name + " or " + name + "=false"
	case *cli.IntFlag, *cli.IntSliceFlag:
		var n int
		if n, err = strconv.Atoi(value); err == nil {
			value = strconv.Itoa(n) // the flag library reads 010 as octal
		}
		next = "use a whole number"
	case *cli.Uint64Flag:
		if n, failed := strconv.ParseUint(value, 10, 64); failed == nil {
			value = strconv.FormatUint(n, 10)
		}
	case *cli.DurationFlag:
		var d time.Duration
		if d, err = peer.ParseDuration(value); err == nil {
			value = api.Duration(d).String() // the flag library does not accept days
		}
		next = "write it like 30s, 1h30m or 7d"
	}

	if err != nil {
		return "", Usage(next, "%s: invalid value %q", name, value)
	}
	return value, nil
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

// foreignFlags says what to do instead of using the flags of Consul and Serf.
var foreignFlags = map[string]string{
	"bootstrap-expect": "create the cluster with usher init on one machine; usher chooses the voters itself",
	"retry-join":       "use usher join ADDRESS or usher agent --join ADDRESS, which both retry",
	"ui":               "every agent serves the console; usher console prints its link",
}

func (a *lineParser) unknownFlag(name, word string) error {
	var names []string
	for _, f := range slices.Concat(a.flags(), a.globals) {
		names = append(names, f.Names()[0])
	}
	next := FullName(a.path) + " --help lists the flags"
	if advice := foreignFlags[name]; advice != "" {
		next = advice
	} else if best := config.Closest(name, names); best != "" {
		next = "did you mean --" + best + "?"
	} else if a.takesValue() {
		next = "put -- before a value that begins with -, as in " + FullName(a.path) + " KEY -- " + word
	} else if len(a.path) == 0 {
		next = "write the command first: usher COMMAND --" + name
	}
	typed, _, _ := strings.Cut(word, "=")
	return Usage(next, "%s has no flag %s", FullName(a.path), typed)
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
	next := FullName(path) + " --help lists the commands"
	if meant := meantCommands(word, path, commands); len(meant) > 0 && len(meant) <= maxSuggestions {
		next = "did you mean " + strings.Join(meant, " or ") + "?"
	} else if best := config.Closest(word, names); best != "" {
		next = "did you mean " + FullName(path) + " " + best + "?"
	}
	return Usage(next, "%s has no command %q", FullName(path), word)
}

// maxSuggestions is the number of commands above which a word, such as list, is too common to tell what was meant.
const maxSuggestions = 3

// equivalents maps the commands of Consul, Serf and similar tools to those that do the same.
var equivalents = map[string]string{
	"alert":       "usher warning (an alert is a warning that is sent to a receiver)",
	"alerts":      "usher warning (an alert is a warning that is sent to a receiver)",
	"force-leave": "usher node remove",
	"group":       "usher user set USER --add-group GROUP (a group exists as soon as a user is in it)",
	"info":        "usher status",
	"keygen":      "usher join-token create",
	"leader":      "usher central show",
	"maint":       "usher node drain",
	"monitor":     "usher node log --all --follow",
	"ui":          "usher console",
}

// meantCommands returns the full names of the commands that word names, if the user has left out their group or used another
// tool's word for them.
func meantCommands(word string, path, commands []*cli.Command) (meant []string) {
	if equivalent, ok := equivalents[word]; ok && len(path) == 0 {
		meant = append(meant, equivalent)
	}
	if FullName(path) == "usher app" && (word == "add" || word == "set") { // app is not short for application
		meant = append(meant, "usher application "+word+" (for a server that you run)", "usher app deploy (for code that usher runs)")
	}
	if findCommand(commands, "revoke") != nil && (word == "remove" || synonyms[word] == "remove") {
		meant = append(meant, FullName(path)+" revoke")
	}
	for _, group := range Visible(commands) {
		for _, name := range slices.Compact([]string{word, strings.TrimSuffix(word, "s")}) {
			if c := findCommand(Visible(group.Subcommands), name); c != nil {
				meant = append(meant, FullName(path)+" "+group.Name+" "+c.Name)
				break
			}
		}
	}
	return meant
}

// missingCommand returns the error for a command group without a subcommand.
func missingCommand(c *cli.Command) error {
	var names []string
	for _, sub := range c.Subcommands {
		names = append(names, sub.Name)
	}
	return Usage("add a subcommand: "+strings.Join(names, ", "), "usher %s is a group of commands", c.Name)
}

// FullName returns the full name of the command at path, such as "usher node drain".
func FullName(path []*cli.Command) string {
	name := "usher"
	for _, c := range path {
		name += " " + c.Name
	}
	return name
}
