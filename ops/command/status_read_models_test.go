package command_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
)

func TestStatusListsReadModelsByName(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	incident.Rebuild(t, db)
	out := s.run(0, "status")
	assert.Regexp(t, `observer +bank/globex/\S+/balances-2 +6 +\[####------\] 40%`, out)
	assert.Regexp(t, `observer +bank/globex/\S+/balances +0 +caught up`, out)
	assert.Regexp(t, `projection +sales +~3 +\[----------\] ~0%`, out)
	assert.NotContains(t, out, "partition")
	assert.Regexp(t, `{"kind":"partition","name":"bank/globex/[^/]+/balances-2","waiting":6,.*"observer":"balances-2",.*"progress":40`, s.run(0, "status -json"))
}
