// Package local keeps the set of engines on this node.
//
// The node's configuration and the cluster's applications define the engines. A change has two steps, so that a reload applies
// completely or not at all: Prepare does everything that can fail, and Commit makes its result current.
package local

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/config"
)

// Set holds this node's engines. One goroutine at a time may change the set, and any may read it.
type Set struct {
	options Options
	current atomic.Pointer[List]
}

// List is one version of the set. Versions share the engines whose configuration is the same.
type List []*Engine

// NewSet returns an empty set.
func NewSet(o Options) *Set { return &Set{options: o} }

// List returns the current version of the set. The caller must not modify it.
func (s *Set) List() List {
	if list := s.current.Load(); list != nil {
		return *list
	}
	return nil
}

// All returns the current engines.
func (s *Set) All() []*engine.Engine { return s.List().Engines() }

// Names returns the sorted names of the node's own engines, without the shared ones.
func (s *Set) Names() []string {
	list := slices.DeleteFunc(slices.Clone(s.List()), func(e *Engine) bool { return e.spec.Shared })
	out := make([]string, len(list))
	for i, e := range list {
		out[i] = e.Name()
	}
	slices.Sort(out)
	return out
}

// FilesChanged notifies the engines of changed files in a library. It does not wait for them.
func (s *Set) FilesChanged(library, folder string, paths []string) {
	for _, e := range s.List() {
		e.FilesChanged(engine.FilesChanged{Library: library, Folder: folder, Paths: paths})
	}
}

// Prepare returns the engines of cfg and of the applications, without starting the new ones or affecting the current ones.
func (s *Set) Prepare(ctx context.Context, cfg config.Config) (List, error) {
	n := s.options.Node
	specs, problems, err := engineSpecs(cfg, n.View(), n.Self)
	if err != nil {
		return nil, config.Permanent(err)
	}
	if len(problems) == 0 {
		n.Notices.Clear(noticeClusterEngines)
	} else {
		n.Notices.Keep(noticeClusterEngines, n.Name()+" cannot run these engines of applications: "+strings.Join(problems, ", "), n.Now())
	}
	s.noteUnknownNames(cfg, specs)
	var next List
	for _, spec := range specs {
		e := s.List().Named(spec.Name)
		if e == nil || !e.spec.equal(spec) {
			if e, err = s.open(ctx, cfg, spec); err != nil {
				return nil, errors.Join(err, next.Without(s.List()).Close())
			}
		}
		next = append(next, e)
	}
	return next, nil
}

// noteUnknownNames warns of configuration for engines that the node does not have. That is no error, because an application may define
// them later.
func (s *Set) noteUnknownNames(cfg config.Config, specs []engineSpec) {
	const about = "unknown engines"
	var unknown []string
	for _, entry := range slices.Concat(cfg.Engine.Processes, cfg.Engine.TLSNames) {
		name, _, named := strings.Cut(entry, "=")
		name = strings.TrimSpace(name)
		if named && !slices.ContainsFunc(specs, func(s engineSpec) bool { return s.Name == name }) {
			unknown = append(unknown, name)
		}
	}
	n := s.options.Node
	if len(unknown) == 0 {
		n.Notices.Clear(about)
		return
	}
	n.Notices.Keep(about, "engine.processes or engine.tls_names on "+n.Name()+" names engines that the node does not have ("+
		strings.Join(unknown, ", ")+"): correct the names, which usher engine list shows", n.Now())
}

// Commit makes the result of Prepare current. The caller must start the added engines and close the removed ones.
func (s *Set) Commit(next List) (added, removed List) {
	added, removed = next.Without(s.List()), s.List().Without(next)
	for _, e := range removed {
		s.options.Registerer.Unregister(e.metrics)
	}
	for _, e := range added {
		e.handle = new(Handle)
		if old := removed.Named(e.Name()); old != nil && old.Config().URL.String() == e.Config().URL.String() {
			e.handle = old.handle
			e.Inherit(old.Engine)
		}
		e.handle.current.Store(e.Engine)
		if err := s.options.Registerer.Register(e.metrics); err != nil {
			s.options.Node.Log.Error().Err(err).Msg("cannot register the metrics of an engine")
		}
	}
	s.current.Store(&next)
	return added, removed
}

// Named returns the engine with a name, or nil.
func (l List) Named(name string) *Engine {
	if i := slices.IndexFunc(l, func(e *Engine) bool { return e.Name() == name }); i >= 0 {
		return l[i]
	}
	return nil
}

// Without returns the engines that are not among others.
func (l List) Without(others List) List {
	return slices.DeleteFunc(slices.Clone(l), func(e *Engine) bool { return slices.Contains(others, e) })
}

// Engines returns the engines in the form that other components use.
func (l List) Engines() (out []*engine.Engine) {
	for _, e := range l {
		out = append(out, e.Engine)
	}
	return out
}

// Close stops the engines. A built-in engine aborts its requests in progress.
func (l List) Close() (err error) {
	for _, e := range l {
		err = errors.Join(err, e.close())
	}
	return err
}
