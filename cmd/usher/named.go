package main

import (
	"context"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// named implements the add, set, show and remove commands for a kind of named resource, such as applications. T is the resource as
// the API returns it, and S is the specification that is sent to change it.
type named[T, S any] struct {
	*call
	noun   string // as in usher NOUN add
	get    func(context.Context, string, ...api.Option) (T, error)
	put    func(context.Context, string, S, ...api.Option) (T, error)
	remove func(context.Context, string, ...api.Option) error
	print  func(*call, T) error
}

// newNamed returns the commands for a kind of resource, given its client methods and a function that prints one.
func newNamed[T, S any](c *call, noun string,
	get func(context.Context, string, ...api.Option) (T, error),
	put func(context.Context, string, S, ...api.Option) (T, error),
	remove func(context.Context, string, ...api.Option) error,
	show func(*call, T) error,
) named[T, S] {
	return named[T, S]{c, noun, get, put, remove, show}
}

// one fetches the resource named by the first argument.
func (n named[T, S]) one() (T, error) {
	return callAPI(n.call, func(ctx context.Context) (T, error) { return n.get(ctx, n.arg(0)) })
}

func (n named[T, S]) show() error {
	one, err := n.one()
	if err != nil {
		return err
	}
	return n.print(n.call, one)
}

// add creates a resource. It fails if the name is taken.
func (n named[T, S]) add(name string, spec S) (T, error) {
	one, err := callGuarded(n.call, func(ctx context.Context, widen api.Option) (T, error) {
		return n.put(ctx, name, spec, api.IfAbsent(), widen)
	})
	if isCode(err, api.CodePrecondition) {
		return one, failed("change it with usher "+n.noun+" set "+name+", or choose another name", "there is already %s %s", withArticle(n.noun), name)
	}
	return one, err
}

// set calls change to apply the flags to spec, and stores the result. It fails if the resource no longer has the given ETag.
func (n named[T, S]) set(name, etag string, spec S, change func(*call, *S) error) error {
	if n.cli.NumFlags() == 0 {
		return usage("see usher "+n.noun+" set --help", "there is nothing to change")
	}
	if err := change(n.call, &spec); err != nil {
		return err
	}
	one, err := callGuarded(n.call, func(ctx context.Context, widen api.Option) (T, error) {
		return n.put(ctx, name, spec, api.IfMatch(etag), widen)
	})
	if err != nil {
		return err
	}
	return n.print(n.call, one)
}

// delete removes a resource. It fails if the resource no longer has the given ETag.
func (n named[T, S]) delete(name, etag string, one T) error {
	_, err := callGuarded(n.call, func(ctx context.Context, widen api.Option) (struct{}, error) {
		return struct{}{}, n.remove(ctx, name, api.IfMatch(etag), widen)
	})
	if err != nil {
		return err
	}
	return n.printResult(one, func(o *printer) { o.line("%s %s is removed", n.noun, name) })
}

func withArticle(noun string) string {
	if strings.ContainsAny(noun[:1], "aeiou") {
		return "an " + noun
	}
	return "a " + noun
}

// printList fetches a whole collection and prints it as a table or as JSON. The rows in more are appended to the table only.
func printList[T any](c *call, list lister[T], head []string, cells func(T) []string, more ...[]string) error {
	l, err := listAll(c, list)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, item := range l.Items {
			rows = append(rows, cells(item))
		}
		o.table(head, append(rows, more...))
	})
}
