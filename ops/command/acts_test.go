package command_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestActsAreFiltered(t *testing.T) {
	s := newServer(t)
	first := s.quarantine("order-1")
	s.run(0, "cancel -operator ann -reason first "+first)
	s.run(0, "retry -operator bob -reason second "+s.quarantine("order-2"))

	for _, flags := range []string{"-operator ann", "-action cancel", "-record order-1", "-record " + first, "-operator ann -since 1h -until 2999-01-01 -newest"} {
		out := s.run(0, "acts "+flags)
		assert.Contains(t, out, "first", flags)
		assert.NotContains(t, out, "second", flags)
	}
	assert.Equal(t, "nothing\n", s.run(0, "acts -operator ann -action retry"))
	assert.Equal(t, "nothing\n", s.run(0, "acts -until 7d"), "a filter has no default for -since")
	assert.Contains(t, s.run(2, "acts -operator="), "it is empty")
	assert.Contains(t, s.run(2, "acts -since 1h -until 2h"), "before since")
}
