package postgres_test

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRefusedParameterIsNamed(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	testRefusedParameters(t, dsn, map[string]string{
		"statement_timeout=s3cr3t": "statement_timeout", "timezone=s3cr3t": "timezone", "max_connections=1": "max_connections",
		"options=--no_such=s3cr3t": "no_such", "options=s3cr3t": "options",
	})

	app := openApplication(t, dsn, postgres.Options{})
	db, err := sql.Open("pgx", setting(dsn, "connection_limit", "1"))
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.Close()) }()
	err = app.OnSQL(db).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return nil })
	assert.ErrorContains(t, err, `"connection_limit"`)
}

func TestPgBouncerRefusesAParameterByName(t *testing.T) {
	parallel(t)
	testRefusedParameters(t, pooledDatabase(t), map[string]string{})
}

// testRefusedParameters adds the cases that all servers share to wanted, which has the name in the error for each parameter.
func testRefusedParameters(t *testing.T, dsn string, wanted map[string]string) {
	c, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	keywords := fmt.Sprintf("host=%s port=%d user=%s dbname=%s ", c.Host, c.Port, c.User, c.Database)
	password := c.Password
	if password == "" {
		password = "s3cr3t"
	}
	address := net.JoinHostPort(c.Host, fmt.Sprint(c.Port)) + "/" + c.Database
	refusal := func(dsn string) string {
		_, err := postgres.Open(t.Context(), dsn, nil)
		require.ErrorAs(t, err, new(*store.UnusableError), dsn)
		require.NotContains(t, fmt.Sprintf("%v %#v", err, err), "s3cr3t")
		return err.Error()
	}
	wanted["pgbouncer=true"] = "pgbouncer"
	wanted["noSuchThing=s3cr3t"] = "noSuchThing"
	for parameter, name := range wanted {
		for _, dsn := range []string{
			keywords + parameter + " password=" + password,
			keywords + "password='" + password + "' " + parameter,
			"password=" + password + " " + keywords + parameter,
		} {
			assert.Contains(t, refusal(dsn), `"`+name+`"`, dsn)
		}
	}
	assert.Contains(t, refusal("postgres://"+c.User+":"+password+"@"+address+"?no_such=1"), `"no_such"`)
	assert.Contains(t, refusal(keywords+"password="+password+" schema=public"), `"schema"`)
	for _, split := range []string{
		keywords + "password=" + password + " s3cr3t_half=x",
		"postgres://" + c.User + "@" + address + "?password=" + password + "&s3cr3t_half=x",
	} {
		assert.Contains(t, refusal(split), "part of the password")
	}
}
