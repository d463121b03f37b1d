package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// tagEdit holds the values of --add-tag and --remove-tag.
type tagEdit struct{ add, remove []string }

func tagEditOf(c *command.Call) (tagEdit, error) {
	list := func(flag string) []string { return words(strings.Join(c.CLI.StringSlice(flag), ",")) }
	e := tagEdit{list("add-tag"), list("remove-tag")}
	if !e.empty() && (c.CLI.IsSet("tags") || c.CLI.IsSet("engine")) {
		return e, command.Usage("use separate commands", "--add-tag and --remove-tag cannot be combined with --tags or --engine")
	}
	for _, tag := range slices.Concat(e.add, e.remove) {
		if !peer.ValidName(tag) {
			return e, command.Usage("use up to 63 of a-z, 0-9, '-' and '.', as in site.berlin", "%.80q is not a valid tag", tag)
		}
	}
	site := slices.IndexFunc(e.add, isSiteTag)
	for _, tag := range e.add {
		switch {
		case slices.Contains(e.remove, tag):
			return e, command.Usage("omit one of them", "the tag %s is in both --add-tag and --remove-tag", tag)
		case isSiteTag(tag) && tag != e.add[site]:
			return e, command.Usage("omit one of them", "a node can be in only one site, not in both %s and %s", e.add[site], tag)
		}
	}
	return e, nil
}

func isSiteTag(tag string) bool { return strings.HasPrefix(tag, fsm.SiteTagPrefix) }

func (e tagEdit) empty() bool { return len(e.add)+len(e.remove) == 0 }

// apply returns the edited tags, which are never nil. A new site tag replaces the old one.
func (e tagEdit) apply(tags []string) []string {
	out, moves := append([]string{}, e.add...), slices.ContainsFunc(e.add, isSiteTag)
	for _, tag := range tags {
		if dropped := slices.Contains(e.remove, tag) || moves && isSiteTag(tag); !dropped {
			out = append(out, tag)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// updateNode applies u and e as one change. If the node changes after its tags were read, it starts over, until ctx ends.
func updateNode(ctx context.Context, client *api.Client, name string, u api.NodeUpdate, e tagEdit) (api.Node, error) {
	if e.empty() {
		return client.UpdateNode(ctx, name, u)
	}
	for {
		n, err := client.Node(ctx, name)
		if err != nil {
			return n, err
		}
		u.Tags = new(e.apply(n.Tags))
		n, err = client.UpdateNode(ctx, string(n.ID), u, api.IfMatch(n.Etag))
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodePrecondition {
			return n, err
		}
	}
}
