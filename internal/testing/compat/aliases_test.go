package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyTheListedAliasesAreAllowed(t *testing.T) {
	for _, allowed := range []string{
		"./store/engine.Keys: changed from Keys to " + enginePath + "/internal/seal.Keys",
		"./store/engine.Relays: changed from " + enginePath + "/internal/owners.Relays to " + enginePath + "/internal/outbox.Relays",
		"./store/engine.Store.Keys: changed from *Keys to *Keys",
		"./store/mongo.Store.Keys: changed from *" + enginePath + ".Keys to *" + enginePath + ".Keys",
	} {
		assert.True(t, isOnlyAlias(allowed), allowed)
	}
	for _, broken := range []string{
		"./store/engine.Keys: removed",
		"./store/engine.Keys: changed from Keys to " + enginePath + "/internal/seal.Keyring",
		"./store/engine.Keys: changed from " + enginePath + "/internal/owners.Keys to " + enginePath + "/internal/seal.Keys",
		"./store/engine.Violation: changed from Violation to " + enginePath + "/internal/verify.Violation",
		"./store/engine.Store.Keys: changed from *Keys to Keys",
		"./store/mongo.Options.Keys: changed from *Keys to *Keys",
	} {
		assert.False(t, isOnlyAlias(broken), broken)
	}
}
