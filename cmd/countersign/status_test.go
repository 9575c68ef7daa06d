package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStatusNamesLateWork(t *testing.T) {
	s := newShell(t)
	scope := countersign.DefaultScope()
	s.record(scope, occurrence.Record{Trigger: "remind", IdempotencyID: "order-1", Delay: 30*24*time.Hour + time.Hour})
	assert.NotContains(s, s.run(0, "status -max-age 1ns"), "late,")
	assert.Contains(s, s.run(0, "list -state waiting"), "due in 30d")

	id := s.record(scope, occurrence.Record{Trigger: "export", IdempotencyID: "march"})
	assert.NotContains(s, s.run(0, "status -max-age 1d"), "late,")
	_, late, _ := strings.Cut(s.run(exitFound, "status -max-age 1ns"), "late,")
	assert.Contains(s, late, "job trigger/default/default/export")
	assert.NotContains(s, late, "remind")
	s.run(exitFound, "status -json -max-age 1ns")
	assert.Regexp(s, `waiting, due \w+ ago`, s.run(0, "show job/"+id))
}

func TestLateWorkChangesTheExitCodeOnlyOnRequest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), file, &sqlite.Options{Clock: stoppedClock(time.Now().Add(-73 * time.Hour))})
	require.NoError(t, err)
	s := &shell{T: t, db: db}
	s.record(countersign.DefaultScope(), occurrence.Record{Trigger: "export", IdempotencyID: "march"})
	s.claim(countersign.DefaultScope(), "export")
	require.NoError(t, db.Close())

	assert.Contains(t, s.run(0, "status "+file), "late, for more than 10m:\n  job trigger/default/default/export\n")
	s.run(exitFound, "status -max-age 2d "+file)
	assert.Contains(t, s.run(0, "list -state abandoned "+file), "lease ended 3d ago")
}

type stoppedClock time.Time

func (c stoppedClock) Now() time.Time { return time.Time(c) }
