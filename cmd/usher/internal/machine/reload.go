package machine

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/node/config"
)

// rereadConfig returns the configuration that a new start would have. file is what this start has read, if anything. If that is
// missing, a pipe, or empty because it is being written, the defaults would remove all engines, so it is an error instead.
func (h *Host) rereadConfig(c *cli.Context, file string) (config.Config, error) {
	if file != "" {
		info, err := os.Stat(file)
		if err != nil {
			return config.Config{}, err
		}
		if !info.Mode().IsRegular() || info.Size() <= config.MaxFileBytes && isBlank(file) {
			return config.Config{}, fmt.Errorf("%s is empty or is not a regular file", file)
		}
	}
	cfg, origins, _, err := configure(h.Program, c)
	cfg.Log.Format = h.agentLogFormat(cfg.Log, origins)
	return cfg, err
}

func isBlank(file string) bool {
	text, err := os.ReadFile(file)
	return err == nil && len(bytes.Trim(text, "\ufeff \t\r\n")) == 0
}

// reloadOnHangup reloads the agent after each value from hangups, until stop is called.
func reloadOnHangup(ctx context.Context, a RunningAgent, hangups <-chan struct{}) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			select {
			case <-hangups:
				_, _ = a.Reload(ctx) // the agent reports the outcome
			case <-ctx.Done():
				return
			}
		}
	})
	return func() { cancel(); running.Wait() }
}
