package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// delay routes the victim's connections with other nodes through a relay that adds latency. Existing connections are reset, because
// NAT applies only to new ones.
type delay struct {
	Env
	relay *relay
	on    bool
}

func (f *delay) table() string { return fmt.Sprintf("lab_%x", f.Use.Pick) }

func (f *delay) Healthy(ctx context.Context) error {
	if o := f.someOther(); !f.Victim.Reaches(ctx, o, probeWithin) {
		return fmt.Errorf("%s does not reach %s", f.Victim.Name, o.Name)
	}
	return nil
}

func (f *delay) Inject(ctx context.Context) (err error) {
	f.Lost(f.Victim, history.LossShaky) // connections break when the fault starts and when it ends
	if f.relay, err = openRelay(f.Victim, f.between(20*time.Millisecond, 200*time.Millisecond)); err != nil {
		return err
	}
	others := addresses(f.others())
	port := f.relay.port()
	if err := f.Victim.Rules(ctx, "ip", f.table(), fmt.Sprintf(`chain out {
type nat hook output priority -100
meta mark %d accept
ip daddr { %s } tcp dport 14747 redirect to :%d
}
chain in {
type nat hook prerouting priority -100
ip saddr { %s } tcp dport 14747 redirect to :%d
}`, relayMark, others, port, others, port)); err != nil {
		f.relay.close()
		return err
	}
	f.on = true
	return f.breakOld(ctx)
}

// breakOld resets the connections that existed before the relay.
func (f *delay) breakOld(ctx context.Context) error {
	c := newCut(f.Env, both)
	c.Use.Pick++ // selects a separate nftables table
	c.what = "meta l4proto tcp tcp flags & (rst | syn) == 0 reject with tcp reset"
	err := c.apply(ctx)
	sleep(ctx, 300*time.Millisecond)
	return errors.Join(err, c.Heal(context.WithoutCancel(ctx)))
}

func (f *delay) Bites(ctx context.Context) error {
	return cluster.Until(ctx, 5*time.Second, "the relay carries something", func(context.Context) error {
		if f.relay.carried.Load() == 0 {
			return errors.New("it has carried nothing")
		}
		return nil
	})
}

// Heal closes the relayed connections before it removes the NAT rules, because the peers would otherwise never see them close.
// Meanwhile the relay accepts new connections and closes them at once, because a refused connection would look like a crash.
func (f *delay) Heal(ctx context.Context) error {
	if !f.on {
		return nil
	}
	f.on = false
	f.relay.drop()
	sleep(ctx, 200*time.Millisecond)
	err := f.Victim.Unrule(ctx, "ip", f.table())
	f.relay.close()
	return err
}
