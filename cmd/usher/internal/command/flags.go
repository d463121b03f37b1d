package command

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// StringFlag returns a string flag. value is the placeholder that the help shows, such as FILE; see FlagHelp.
func StringFlag(name, value, usage string) *cli.StringFlag {
	return &cli.StringFlag{Name: name, Usage: "`" + value + "` " + usage}
}

// onlyOnce marks a flag for ParseLine. It is stored as the flag's category, which the help does not use.
const onlyOnce = "only once"

// OnlyOnce makes a second value of f a usage error instead of a warning, and returns f. It is for flags whose dropped value does harm.
func OnlyOnce(f *cli.StringFlag) *cli.StringFlag {
	f.Category = onlyOnce
	return f
}

// WithDefault sets the default value of f, and returns f.
func WithDefault(f *cli.StringFlag, value string) *cli.StringFlag {
	f.Value = value
	return f
}

// WithDefaultInt sets the default value of f, and returns f.
func WithDefaultInt(f *cli.IntFlag, n int) *cli.IntFlag {
	f.Value = n
	return f
}

// WithoutDefaults removes the defaults of flags from their help, and returns the flags. It is for a set command that shares its flags
// with add, but keeps the fields that are not given.
func WithoutDefaults(flags []cli.Flag) []cli.Flag {
	note := regexp.MustCompile(` \(default[^)]*\)`)
	for _, f := range flags {
		if text, ok := f.(*cli.StringFlag); ok {
			text.Value = ""
		}
		usage := reflect.ValueOf(f).Elem().FieldByName("Usage") // every flag type has this field, but no method sets it
		usage.SetString(note.ReplaceAllString(usage.String(), ""))
	}
	return flags
}

// RepeatedFlag is like StringFlag, but the flag may be given more than once.
func RepeatedFlag(name, value, usage string) cli.Flag {
	return &cli.StringSliceFlag{Name: name, Usage: "`" + value + "` " + usage + "; may be repeated"}
}

// BoolFlag returns a flag that needs no value.
func BoolFlag(name, usage string) *cli.BoolFlag { return &cli.BoolFlag{Name: name, Usage: usage} }

// IntFlag returns an integer flag, whose placeholder in the help is N.
func IntFlag(name, usage string) *cli.IntFlag {
	return &cli.IntFlag{Name: name, Usage: "`N` " + usage}
}

// DurationFlag returns a flag that takes a duration, such as 90s or 7d.
func DurationFlag(name, usage string) *cli.DurationFlag {
	return &cli.DurationFlag{Name: name, Usage: "`DURATION` " + usage}
}

// InRange makes f reject values below lo or above hi with a usage error, before any request is sent.
func InRange(f *cli.IntFlag, lo, hi int) *cli.IntFlag {
	f.Action = func(_ *cli.Context, v int) error {
		if v < lo || v > hi {
			return Usage(fmt.Sprintf("use %d to %d", lo, hi), "--%s %d is out of range", f.Name, v)
		}
		return nil
	}
	return f
}

// DurationInRange makes f reject durations below one second or above hi.
func DurationInRange(f *cli.DurationFlag, hi time.Duration) *cli.DurationFlag {
	f.Action = func(_ *cli.Context, v time.Duration) error {
		if v < time.Second || v > hi {
			return Usage(fmt.Sprintf("use 1s to %s", api.Duration(hi)), "--%s %s is out of range", f.Name, api.Duration(v))
		}
		return nil
	}
	return f
}

// YesFlag returns --yes, which skips the confirmation of a command that cannot be undone.
func YesFlag() cli.Flag { return BoolFlag("yes", "do not ask for confirmation") }

// DetachFlag returns --detach, for commands that normally wait until the cluster has finished.
func DetachFlag() cli.Flag { return BoolFlag("detach", "do not wait for the operation to finish") }

// LimitFlag returns --limit, for lists that start with the newest item.
func LimitFlag() cli.Flag {
	return InRange(WithDefaultInt(IntFlag("limit", "show at most N, 1 to 1000, newest first"), 50), 1, 1000)
}

// SearchFlags returns --search and --sort for a list command. If states is not empty, it adds --state with those values.
func SearchFlags(columns, states string) []cli.Flag {
	flags := []cli.Flag{
		StringFlag("search", "TEXT", "only items that contain all of these words, ignoring case"),
		StringFlag("sort", "COLUMN", "sort by "+columns+"; --sort=-COLUMN sorts in descending order"),
	}
	if states != "" {
		flags = append(flags, StringFlag("state", "STATE", "only items that are "+states))
	}
	return flags
}

// ParseAge parses a flag's value as a duration that is not negative.
func ParseAge(flag, text string) (time.Duration, error) {
	age, err := peer.ParseDuration(text)
	if err != nil || age < 0 {
		return 0, Usage("write it like 30d or 12h", "--%s: invalid value %q", flag, text)
	}
	return age, nil
}

// Arity is how many arguments a command takes.
type Arity struct {
	min, max int // a max of -1 means no limit
}

// Check returns a usage error if the number of arguments is wrong, or if the first one is empty.
func (a Arity) Check(c *cli.Context) error {
	n := c.Args().Len()
	name := c.Command.HelpName
	switch {
	case n < a.min:
		return Usage("write "+name+" "+c.Command.ArgsUsage, "%s is missing", missingArgument(c.Command.ArgsUsage, n))
	case a.max >= 0 && n > a.max:
		return Usage("see "+name+" --help", "unexpected argument %q", c.Args().Get(a.max))
	}
	if n > 0 && c.Args().First() == "" { // probably an unset variable in a script
		return Usage("write "+name+" "+c.Command.ArgsUsage, "%s is empty", missingArgument(c.Command.ArgsUsage, 0))
	}
	return nil
}

// Exactly requires n arguments.
func Exactly(n int) Arity { return Arity{n, n} }

// Between requires from least to most arguments. If most is -1, there is no upper limit.
func Between(least, most int) Arity { return Arity{least, most} }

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
