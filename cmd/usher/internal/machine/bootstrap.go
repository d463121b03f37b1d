package machine

import (
	"context"
	"fmt"
	"io"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// joinOrCreate makes this machine a node by means of the cluster secret. stdout must not be queued, so that a failure to print a new
// cluster's recovery key is noticed.
func (h *Host) joinOrCreate(ctx context.Context, cfg config.Config, o setup.JoinOptions, log zerolog.Logger, stdout io.Writer) (err error) {
	if o.Token, err = h.Node.Discover(ctx, cfg, o); err != nil {
		return err
	}
	if o.Token != "" {
		answer, err := h.Node.Join(ctx, cfg, o)
		if err == nil {
			log.Info().Str("cluster", answer.ClusterName).Strs("warnings", answer.Warnings).Msg("joined")
		}
		return err
	}
	if h.service != nil {
		return command.Permanent("create the cluster with usher init", "a Windows service cannot show a new cluster's recovery key")
	}
	var unprinted error
	r, err := h.Node.Bootstrap(cfg, h.Now, func(key string) error {
		// The key bypasses the log, which operators can read and which may be archived.
		_, unprinted = fmt.Fprintf(stdout, "recovery key, shown only once: %s\n", key)
		return unprinted
	})
	if unprinted != nil {
		return command.Failed("start the agent with a writable standard output",
			"no cluster was created, because its recovery key could not be printed: %w", unprinted)
	}
	if err != nil {
		return InitFailure(cfg, err)
	}
	// A failure is only logged, because usher token create can make another token.
	file, err := saveAdminToken(cfg.DataDir, r.AdminToken)
	log.Info().Err(err).Str("cluster", r.ClusterID).Str("admin_token_file", file).Msg("cluster created")
	return nil
}
