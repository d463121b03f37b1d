package command

import (
	"context"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// Resource implements the add, set, show and remove commands for a kind of named resource, such as applications. T is the resource as
// the API returns it, and S is the specification that is sent to change it.
type Resource[T, S any] struct {
	*Call
	noun   string // the resource's name on the command line, such as "grant" in usher grant add
	get    func(context.Context, string, ...api.Option) (T, error)
	put    func(context.Context, string, S, ...api.Option) (T, error)
	remove func(context.Context, string, ...api.Option) error
	print  func(*Call, T) error
}

// NewResource returns the commands for a kind of resource, given its client methods and a function that prints one.
func NewResource[T, S any](c *Call, noun string,
	get func(context.Context, string, ...api.Option) (T, error),
	put func(context.Context, string, S, ...api.Option) (T, error),
	remove func(context.Context, string, ...api.Option) error,
	show func(*Call, T) error,
) Resource[T, S] {
	return Resource[T, S]{c, noun, get, put, remove, show}
}

// Fetch fetches the resource named by the first argument.
func (n Resource[T, S]) Fetch() (T, error) {
	return n.Call.Request(func(ctx context.Context) (T, error) { return n.get(ctx, n.Arg(0)) })
}

// Show fetches and prints the resource named by the first argument.
func (n Resource[T, S]) Show() error {
	one, err := n.Fetch()
	if err != nil {
		return err
	}
	return n.print(n.Call, one)
}

// Add creates a resource. It fails if the name is taken.
func (n Resource[T, S]) Add(name string, spec S) (T, error) {
	one, err := n.Call.Request(func(ctx context.Context) (T, error) {
		return n.put(ctx, name, spec, api.IfAbsent())
	})
	if IsCode(err, api.CodePrecondition) {
		return one, Failed("change it with usher "+n.noun+" set "+name+", or choose another name",
			"there is already %s %s", withArticle(n.noun), name)
	}
	return one, err
}

// Set calls change to apply the flags to spec, and stores the result. It fails if the resource no longer has the given ETag.
func (n Resource[T, S]) Set(name, etag string, spec S, change func(*Call, *S) error) error {
	if n.CLI.NumFlags() == 0 {
		return Usage("see usher "+n.noun+" set --help", "there is nothing to change")
	}
	if err := change(n.Call, &spec); err != nil {
		return err
	}

	one, err := n.Call.Request(func(ctx context.Context) (T, error) { return n.put(ctx, name, spec, api.IfMatch(etag)) })
	if err != nil {
		return err
	}
	return n.print(n.Call, one)
}

// Delete removes a resource. It fails if the resource no longer has the given ETag.
func (n Resource[T, S]) Delete(name, etag string, one T) error {
	if err := n.Do(func(ctx context.Context) error { return n.remove(ctx, name, api.IfMatch(etag)) }); err != nil {
		return err
	}
	return n.Print(one, func(o *output.Printer) { o.Line("%s %s is removed", n.noun, name) })
}

func withArticle(noun string) string {
	if strings.ContainsAny(noun[:1], "aeiou") {
		return "an " + noun
	}
	return "a " + noun
}

// SetStrings stores the value of each string flag that is given, and leaves the other fields unchanged.
func (c *Call) SetStrings(fields map[string]*string) {
	for flag, field := range fields {
		if c.CLI.IsSet(flag) {
			*field = c.CLI.String(flag)
		}
	}
}

// SetLists is like SetStrings for repeated flags. The values replace the whole list, and a single "" empties it.
func (c *Call) SetLists(fields map[string]*[]string) {
	for flag, field := range fields {
		if values := c.CLI.StringSlice(flag); slices.Equal(values, []string{""}) {
			*field = nil
		} else if len(values) > 0 {
			*field = values
		}
	}
}
