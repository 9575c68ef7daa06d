package command_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
)

// A noTenants store hides all queues.
type noTenants struct{ unclosedWrapper }

func (noTenants) ListQueues(context.Context) ([]countersign.Scope, error) { return nil, nil }

func TestStatusListsReadModelsByName(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	incident.Rebuild(t, db)
	out := s.run(0, "status")
	assert.Regexp(t, `observer +bank/globex/\S+/balances-2 +6 +\[####------\] 40%`, out)
	assert.Regexp(t, `observer +bank/globex/\S+/balances +0 +caught up`, out)
	assert.Regexp(t, `projection +sales +~3 +\[----------\] ~0%`, out)
	assert.NotContains(t, out, "partition")
	assert.Regexp(t, `{"kind":"partition","name":"bank/globex/[^/]+/balances-2","waiting":6,.*"observer":"balances-2",.*"progress":40`, s.run(0, "status -json"))

	s.quarantine("order-1")
	s.program.Open = func(context.Context, command.Request) (command.Backend, error) {
		return noTenants{unclosedWrapper{store.Wrap(db)}}, nil
	}
	out = s.run(0, "status")
	assert.NotContains(t, out, "%")
	assert.NotContains(t, out, "caught up")
}
