package peer

// This file takes the place of flows.go inside release 1c69713.

import (
	"context"
	"errors"
)

func (Worker) doFlows(context.Context, Verb, []string) ([]string, error) {
	return nil, errors.ErrUnsupported
}
