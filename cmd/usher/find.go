package main

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

// searchFlags returns --search and --sort for a list command. If states is not empty, it adds --state with those values.
func searchFlags(columns, states string) []cli.Flag {
	flags := []cli.Flag{
		stringFlag("search", "TEXT", "only items that contain all of these words, ignoring case"),
		stringFlag("sort", "COLUMN", "sort by "+columns+"; --sort=-COLUMN sorts in descending order"),
	}
	if states != "" {
		flags = append(flags, stringFlag("state", "STATE", "only items that are "+states))
	}
	return flags
}

// withSearch applies --search, --sort and --state to a lister. Unset flags add nothing to the request, so older agents still accept
// it.
func withSearch[T any](c *call, list lister[T]) lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) {
		return list(ctx, append(opts[:len(opts):len(opts)], api.Search(c.cli.String("search")), api.Sort(c.cli.String("sort")), api.InState(c.cli.String("state")))...)
	}
}
