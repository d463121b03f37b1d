package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// addressWait is how long a start waits for the machine's addresses. It is well below the 90 s that systemd allows for
// a start. After that the agent fails, and its supervisor starts it again.
const addressWait = 30 * time.Second

// addressWaiter retries the steps of one start that fail because the machine lacks an address.
type addressWaiter struct {
	log         zerolog.Logger
	interrupted func() bool   // may be nil
	waited      time.Duration // total for all steps
}

// retry calls step until it no longer fails for a missing address, or the time is up. last is true for the final call.
func (w *addressWaiter) retry(step func(last bool) error) error {
	for logged := false; ; logged = true {
		last := w.waited >= addressWait
		err := step(last)
		if last || !config.IsAddressMissing(err) || w.interrupted != nil && w.interrupted() {
			return err
		}
		if !logged {
			w.log.Warn().Err(err).Msg("waiting for the machine's address")
		}
		time.Sleep(time.Second)
		w.waited += time.Second
	}
}

// chooseAdvertised returns the address to advertise, which is the one in the node table if the machine still has it.
func (a *Agent) chooseAdvertised(w *addressWaiter) (addr string, err error) {
	var prev config.Previous
	if row := a.node.View().Node(a.node.Self); row != nil {
		prev = config.PreviousAt(row.Addr)
	}
	err = w.retry(func(last bool) error {
		prev.GivenUp = last
		addr, err = a.cfg.AdvertisedAddrAfter(prev, a.port.Addr().String(), a.opts.Interfaces)
		return err
	})
	return addr, err
}

// retryable lets a supervisor repeat a start that has failed for one of two reasons. Another process that holds the data
// directory may be about to end. And if a node has run before, a missing file or folder of its configuration may be on a
// file system that is not mounted yet, or may be written by another service.
func retryable(err error, ranBefore bool) error {
	_, locked := errors.AsType[*pki.LockedError](err)
	if locked || ranBefore && errors.Is(err, fs.ErrNotExist) {
		return config.NotPermanent(err)
	}
	return err
}

// checkFeatureLevel returns a permanent error if the cluster is ahead of this binary, which would then apply commands
// differently from the other servers.
func checkFeatureLevel(v fsm.View) error {
	c := v.Cluster()
	if c == nil || c.FeatureLevel <= fsm.FeatureLevel {
		return nil
	}
	return config.Permanent(fmt.Errorf("the cluster is at feature level %d, but this usher supports only level %d: install the version that the other nodes run",
		c.FeatureLevel, fsm.FeatureLevel))
}

// warnIfRenamed tells an operator who has changed the node's name in the configuration that this has no effect.
func (a *Agent) warnIfRenamed() {
	if name := a.node.Name(); name != a.cfg.Node.Name {
		a.node.Log.Warn().Str("configured_name", a.cfg.Node.Name).Str("name_in_cluster", name).
			Msg("the configured name is ignored, because a node keeps the name under which it joined; to rename it, remove it and join again")
	}
}
