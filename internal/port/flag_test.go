package port

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFlagIsCopiedButNotCompared(t *testing.T) {
	type request struct {
		ID   string
		Flag Flag
	}
	plain, flagged := request{ID: "1"}, request{ID: "1", Flag: FlagIf(true)}
	assert.False(t, plain.Flag.IsSet())
	assert.False(t, FlagIf(false).IsSet())

	boxed := make(chan any, 1)
	boxed <- flagged
	assert.True(t, (<-boxed).(request).Flag.IsSet())

	assert.Equal(t, plain, flagged)
	assert.True(t, map[request]bool{plain: true}[flagged])
}
