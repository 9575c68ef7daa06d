package csgorm_test

import (
	"context"
	"testing"
	"time"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFreshAndBusyProcessesAgree(t *testing.T) {
	tier.Thorough(t)
	at := acceptance.NewPlace(t, acceptance.Postgres)
	first, orm := setups["postgres"].open(t, at)
	openRows := func(_ context.Context, tx *csgorm.Tx) (func(), error) {
		rows, err := tx.DB.Raw("SELECT generate_series(1, ?::int)", 3).Rows() //nolint:rowserrcheck // none is read
		return func() { _ = rows.Close() }, err
	}
	acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*csgorm.Tx] {
		db, err := postgres.New(t.Context(), first.(*postgres.Store).Pool(), &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute, PollOnly: true})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return acceptance.Process[*csgorm.Tx]{Store: db, DB: csgorm.On(db, orm), OpenRows: openRows}
	})
}
