package main

import (
	"testing"

	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/stretchr/testify/assert"
)

func TestSQLiteNameCanHaveParameters(t *testing.T) {
	file := migratedFile(t)
	for _, name := range []string{file + "?_txlock=immediate", "file://" + uriPath(file)} {
		assert.Contains(t, succeed(t, "migrate", "-dry-run", name), "up to date")
		assert.True(t, builtin.IsDatabase(name))
	}
}
