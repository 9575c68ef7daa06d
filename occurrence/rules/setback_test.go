package rules_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
)

func TestOutageIsNoPostponement(t *testing.T) {
	now := time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC)
	var job rules.Item
	job.State = occurrence.InProgress
	job.Epoch = 1
	job.Attempt = 1
	job.LeaseUntil = now.Add(time.Minute)
	job.Postponed = occurrence.MaxPostponements
	req := occurrence.ReleaseOccurrence{Lease: occurrence.Lease{Epoch: 1}, Delay: time.Second}

	postponed, err := rules.DecideRelease(job, req, 1, now)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Quarantined, postponed.Item.State)

	req.Setback = jobwait.Setback{Wait: jobwait.Retrying, Error: "the database is away", IsOutage: true}
	waiting, err := rules.DecideRelease(job, req, 1, now)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Waiting, waiting.Item.State)
	assert.Zero(t, waiting.Item.Attempt)
	assert.Equal(t, job.Postponed, waiting.Item.Postponed)
	assert.Equal(t, "the database is away", waiting.Item.LastError)
}
