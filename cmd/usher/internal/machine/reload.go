package machine

import (
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/node/config"
)

// configReader returns a function that reads the configuration as a restart of the agent would. file is the configuration file that the
// agent read at its start, or "". The function fails if that file is missing, is a pipe, or has lost all its keys because it is being
// written. Using the defaults instead would remove all engines. The function is not safe for concurrent use.
func (h *Host) configReader(c *cli.Context, file string) func() (config.Config, error) {
	// A file without keys is an error only if it had keys before, because an agent that is configured with flags may have a file with
	// only comments.
	hadKeys := file != "" && !lacksKeys(file)
	return func() (config.Config, error) {
		if file != "" {
			info, err := os.Stat(file)
			if err != nil {
				return config.Config{}, err
			}
			keyless := lacksKeys(file)
			if !info.Mode().IsRegular() || hadKeys && keyless {
				return config.Config{}, fmt.Errorf("%s is empty, has no keys, or is not a regular file", file)
			}
			hadKeys = !keyless
		}
		cfg, origins, _, err := configure(h.Program, c)
		cfg.Log.Format = h.agentLogFormat(cfg.Log, origins)
		return cfg, err
	}
}

// lacksKeys reports whether a file is a valid configuration that sets nothing.
func lacksKeys(file string) bool {
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() { // Reading a pipe again would block.
		return false
	}
	layer, err := config.ReadFile(file)
	return err == nil && len(layer) == 0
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
