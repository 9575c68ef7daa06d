package ops_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/require"
)

func TestOperatorCannotActAsTheApplication(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	job, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	subject := countersign.NewSubject(countersign.JobSubject, job.ID)
	_, err = ops.Do(t.Context(), db, ops.Decision{Action: ops.Cancel, Subject: subject, Operator: reserved.Application, Reason: "unseen"})
	require.ErrorIs(t, err, countersign.ErrMalformed)
}
