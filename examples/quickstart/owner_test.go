package main

import (
	"bytes"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The table is the same for every store and every run, however often the service
// is killed: the effects, and the fingerprint of the complete history.
func TestTheTableIsTheSameOnEveryStoreHoweverOftenTheServiceIsKilled(t *testing.T) {
	table := func(t *testing.T, store, kills string) string {
		t.Helper()
		var out, diagnostics bytes.Buffer
		cmd := quickstart(t, "-store", store, "-kills", kills)
		cmd.Stdout, cmd.Stderr = &out, &diagnostics
		require.NoError(t, cmd.Run(), diagnostics.String())
		row := "service killed +" + kills + " times"
		if store == "memory" {
			row = "service killed +never: "
		}
		assert.Regexp(t, row, out.String())
		return regexp.MustCompile(`service killed.*\n`).ReplaceAllString(out.String(), "")
	}
	first := table(t, "", "0")
	assert.Regexp(t, `committed +17\nduplicates +6\nconflicts +2\nrefused +3\neffects +17\neach effect exists once +true`, first)
	for _, on := range []struct {
		name   string
		store  func(testing.TB) string
		kills  []string
		isInCI bool
	}{
		{"sqlite", func(testing.TB) string { return "" }, []string{"1", "6", "12"}, false},
		{"a file of the user's", func(t testing.TB) string { return filepath.Join(t.TempDir(), "shop.db") }, []string{"6"}, true},
		{"memory", func(testing.TB) string { return "memory" }, []string{"6"}, true},
		{"postgres", serverenv.Postgres.Address, []string{"0", "6"}, false},
		{"mongo", serverenv.Mongo.Address, []string{"0", "1"}, false},
	} {
		t.Run(on.name, func(t *testing.T) {
			if !on.isInCI {
				tier.Thorough(t)
			}
			t.Parallel()
			store := on.store(t)
			for _, kills := range on.kills {
				assert.Equal(t, first, table(t, store, kills))
			}
		})
	}
}
