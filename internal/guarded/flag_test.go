package guarded

import (
	"bytes"
	"encoding/gob"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFlagDoesNotReachAnotherProcess(t *testing.T) {
	type request struct {
		ID   string
		Flag Flag
	}
	sent := request{"1", FlagIf(true)}
	require.True(t, sent.Flag.IsSet())
	var wire bytes.Buffer
	require.NoError(t, gob.NewEncoder(&wire).Encode(sent))
	var received request
	require.NoError(t, gob.NewDecoder(&wire).Decode(&received))
	assert.Equal(t, request{ID: "1"}, received)
}
