package command

import (
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// AppFlag returns --app for a command whose --document takes a key, such as apps:sales. The command only has to read --document.
func AppFlag(usage string) *cli.StringFlag {
	return appFlag(usage, func(app string) []fsm.Pair { return []fsm.Pair{{Key: "document", Value: api.AppKey(app)}} })
}

// AppInApplicationFlag is like AppFlag, for a command whose --document takes a name in the application that --application names.
func AppInApplicationFlag(usage string) *cli.StringFlag {
	return appFlag(usage, func(app string) []fsm.Pair {
		return []fsm.Pair{{Key: "document", Value: app}, {Key: "application", Value: fsm.AppsEngine}}
	})
}

// appFlag returns a flag that sets the flags which it stands for, as far as the command has them.
func appFlag(usage string, standsFor func(app string) []fsm.Pair) *cli.StringFlag {
	f := StringFlag("app", "APP", usage)
	f.Action = func(c *cli.Context, app string) error {
		if app == "" { // probably an unset variable in a script
			return Usage("usher app list shows the names", "--app is empty")
		}

		for _, other := range standsFor(app) {
			switch {
			case findFlag(c.Command.Flags, other.Key) == nil:
			case c.IsSet(other.Key) && c.String(other.Key) != other.Value:
				return Usage("omit --"+other.Key, "--app and --%s cannot both be given", other.Key)
			default:
				if err := c.Set(other.Key, other.Value); err != nil {
					return err
				}
			}
		}
		return nil
	}
	return f
}

// DocumentArg returns the key that the only argument or --app gives.
func (c *Call) DocumentArg() (string, error) {
	if !c.CLI.IsSet("app") {
		return c.Arg(0), Exactly(1).Check(c.CLI)
	}
	return api.AppKey(c.CLI.String("app")), Exactly(0).Check(c.CLI)
}
