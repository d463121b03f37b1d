//go:build linux

package apps

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// resume measures what resumable pages cost, beside a second site whose pages are not: one with the binary of --against, or else
// with resume: false.
func (b *bench) resume(ctx context.Context, s *site) (err error) {
	const oneProcess = "max_processes: 1\n"
	plain, binary, settings := &site{}, b.against, oneProcess
	if binary == "" {
		binary, settings = b.Binary, oneProcess+"resume: false\n"
	}
	if plain.dir, err = report.Directory("usher-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, plain.close(context.WithoutCancel(ctx)), os.RemoveAll(plain.dir)) }()
	if err := plain.open(ctx, binary, ""); err != nil {
		return err
	}
	with, withErr := s.deploy(ctx, b.shiny, "resume", oneProcess)
	without, withoutErr := plain.deploy(ctx, b.shiny, "resume", settings)
	if err := errors.Join(withErr, withoutErr); err != nil {
		return err
	}
	clicks, err := clickTimes(ctx, with, without)
	if err != nil {
		return err
	}
	gap, gapErr := resumeTime(ctx, with)
	size, withErr := idlePageSize(ctx, s, with)
	baseSize, withoutErr := idlePageSize(ctx, plain, without)
	milliseconds := func(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()*1000) }
	b.table([]string{"resume", "ms from a click to its output", "KB for an idle page"},
		[]string{"resumable", milliseconds(clicks[0]), fmt.Sprintf("%.0f", size)},
		[]string{"not resumable", milliseconds(clicks[1]), fmt.Sprintf("%.0f", baseSize)})
	b.goals = append(b.goals,
		report.Goal{Name: "resume: time from a click to its output", Value: float64(clicks[0]) / float64(clicks[1]), Limit: 1.1, Unit: " x"},
		report.Goal{Name: "resume: added memory for an idle page", Value: size - baseSize, Limit: 64, Unit: " KB", Note: "in the engine"},
		report.Goal{
			Name: "resume: time from an attempt to the next output", Value: gap.Seconds(), Limit: 0.25, Unit: " s",
			Note: "the script waits up to 0.75 s between attempts",
		})
	return errors.Join(gapErr, withErr, withoutErr)
}

// clickTimes returns the median response time of each target. They take turns, so that the machine's speed affects all alike.
func clickTimes(ctx context.Context, targets ...target) (medians []time.Duration, _ error) {
	users, times := make([]*user, len(targets)), make([][]time.Duration, len(targets))
	for i, t := range targets {
		users[i] = newUser(t)
		defer users[i].close()
		if _, err := users[i].open(ctx); err != nil {
			return nil, err
		}
	}
	for range 1000 {
		for i, u := range users {
			began := time.Now()
			err := u.ask(ctx, 0)
			times[i] = append(times[i], time.Since(began))
			if err = errors.Join(err, cadence.Sleep(ctx, 5*time.Millisecond)); err != nil {
				return nil, err
			}
		}
	}
	for _, all := range times {
		medians = append(medians, report.Median(all))
	}
	return medians, nil
}

// resumeTime returns the median time that a page needs for a new link and one click.
func resumeTime(ctx context.Context, t target) (time.Duration, error) {
	u := newUser(t)
	defer u.close()
	_, err := u.open(ctx)
	var times []time.Duration
	for i := 0; i < 20 && err == nil; i++ {
		_ = u.socket.Close(websocket.StatusServiceRestart, "")
		u.reader.Wait()
		began := time.Now()
		if err = u.connect(ctx, fmt.Sprintf("%s&got=%d", u.pageID, u.got)); err == nil {
			err = u.ask(ctx, 0)
		}
		times = append(times, time.Since(began))
	}
	if err != nil {
		return 0, err
	}
	return report.Median(times), nil
}

// idlePageSize returns the kilobytes by which the engine's resident memory grows with each page. The first pages do not count,
// because they also grow the heap for requests.
func idlePageSize(ctx context.Context, s *site, t target) (float64, error) {
	const first, counted = 100, 400
	var sizes []float64
	for _, pages := range []int{first, counted} {
		for range pages {
			u := newUser(t)
			defer u.close()
			if err := u.begin(ctx); err != nil {
				return 0, err
			}
		}
		size, err := cluster.Memory(s.engine.PID(), "VmRSS")
		if err != nil {
			return 0, err
		}
		sizes = append(sizes, size)
	}
	return (sizes[1] - sizes[0]) / counted / 1000, nil
}
