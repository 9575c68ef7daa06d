package mongo

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

func TestOnlyRefusalsInARowPauseTheHeartbeat(t *testing.T) {
	h := newHeartbeat(&Store{}, nil)
	defer h.cancel()
	h.logRefusal.Do(func() {})
	interrupted := mongo.CommandError{Code: 11601}
	var r refusals
	for range 2 {
		h.noteResult(&r, nil)
		for range maxRefusals {
			assert.False(t, r.isPaused())
			h.noteResult(&r, interrupted)
		}
		assert.True(t, r.isPaused())
	}
}
