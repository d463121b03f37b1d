package machine

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// devHint ends the advice for the errors that someone meets who starts agents on a laptop.
const devHint = "to try one or several agents on this machine, use usher agent --dev"

// withCollisions returns err, which may be nil, together with everything else that keeps an agent with this configuration from starting.
// The first problem determines the exit code.
func (h *Host) withCollisions(ctx context.Context, cfg config.Config, err error) error {
	problems := h.Node.Collisions(ctx, cfg)
	if len(problems) == 0 && !errors.Is(err, errNoJoinToken) {
		return err
	}
	if err != nil && !isCollision(err) {
		problems = append([]error{err}, problems...)
	}
	all := problems[0]
	if len(problems) > 1 {
		all = fmt.Errorf("the agent cannot start, for %d reasons:\n  - %w", len(problems), all)
	}
	for _, p := range problems[1:] {
		all = fmt.Errorf("%w\n  - %w", all, p)
	}
	first := h.Explain(problems[0])
	return command.NewFailure(first.Code, all, strings.TrimPrefix(first.Next+"; "+devHint, "; "))
}

func isCollision(err error) bool { return IsLocked(err) || platform.PortBusy(err) }
