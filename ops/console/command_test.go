package console_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestPagesRecommendTheCommandOfTheBackend(t *testing.T) {
	db := awayStore{store.Wrap(memory.New()), func(context.Context) error { return &store.SchemaVersionError{Found: 1, Known: 2} }}
	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.get("").text(), "Run countersign migrate")
	ann.handler = newConsole(t, db, console.Options{Command: "shopctl"})
	assert.Contains(t, ann.get("").text(), "Run shopctl migrate")
}
