package remote_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/countersign/countersign/store/internal/remote"
	"github.com/stretchr/testify/assert"
)

func TestOnlyTheCallersCancellationShows(t *testing.T) {
	cause := fmt.Errorf("%w: %w", &net.OpError{Op: "read", Err: io.EOF}, context.Canceled)
	err := remote.Unanswered(t.Context(), cause)
	assert.NotErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, io.EOF)
	assert.ErrorAs(t, err, new(*net.OpError))

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	assert.ErrorIs(t, remote.Unanswered(cancelled, cause), context.Canceled)
}
