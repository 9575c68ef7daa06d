package command_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Each call of run and runArgs checks that SECRET is not printed.

func TestErrorsHaveNoPassword(t *testing.T) {
	s := newServer(t)
	for dsn, quoted := range map[string]string{ // what a driver says of it
		"ann:SECRET@tcp(db)/shop":                      "SECRET",
		"ann:SECRET/1@tcp(db)":                         "ann:SECRET",
		"ann:x@SECRET@unix(/run/db.sock)/shop?tls=on":  "SECRET@unix",
		"a:/SECRET@tcp(db)/shop":                       "/SECRET",
		"ann:SECRET@/shop":                             "secret",
		"ann/SECRET@orcl":                              "ann/SECRET",
		"sqlserver://ann:%53ECRET@db?database=shop":    "SECRET",
		"libsql://db?authToken=SECRET&tls=1":           "SECRET",
		"redis://SECRET@db":                            "SECRET",
		"Server=db;User Id=ann;Password={a;b=SECRET};": "b=SECRET",
		"host=db password=a SECRET dbname=shop":        "SECRET",
	} {
		s.failToOpen(fmt.Errorf("can't use %s, or %q: unknown network '%s'", dsn, dsn, quoted))
		for _, args := range [][]string{{"status", dsn}, {"status", "-json", dsn}, {"migrate", dsn}, {"import", dsn, "-"}, {"console", "-operator", "ann", dsn}} {
			_, errs := s.runArgs(2, args...)
			assert.Contains(t, errs, "can't use DATABASE, or DATABASE: unknown network", dsn)
		}
		t.Setenv("COUNTERSIGN_DATABASE", dsn)
		for _, args := range [][]string{{"status"}, {dsn, "status"}, {"list", "-limit=" + dsn}, {"list", "-since", dsn}} {
			s.runArgs(2, args...)
		}
	}
}

func TestShortPasswordLeavesAnErrorReadable(t *testing.T) {
	s := newServer(t)
	s.failToOpen(errors.New("access denied for ann with the password a"))
	assert.Contains(t, s.run(2, "status ann:a@tcp(db)/shop"), "shopctl: access denied for ann with the password ***\n")
	assert.Contains(t, s.run(2, "retry ann:shopctl@tcp(db)/shop -state"), "see shopctl retry -h")
}

func TestErrorSaysWhichDatabaseWasMeant(t *testing.T) {
	s := newServer(t)
	s.failToOpen(errors.New("invalid DSN"))
	assert.Contains(t, s.run(2, "status mail"), `the argument "mail" was taken for the database: invalid DSN`)
	assert.Contains(t, s.run(2, "status job/1234"), "the first argument was taken for the database: invalid DSN")
	t.Setenv("COUNTERSIGN_DATABASE", "")
	t.Setenv("DATABASE_URL", "postgres://ann:SECRET@db/shop")
	assert.Contains(t, s.run(2, "status"), "the database that DATABASE_URL names: invalid DSN")
}

func TestSuggestedCommandsHaveNoPassword(t *testing.T) {
	s := newServer(t)
	s.quarantine("order-1")
	t.Setenv("COUNTERSIGN_DATABASE", "")
	for name, want := range map[string]string{shopDSN: "DATABASE", "ann/SECRET@orcl": "DATABASE", "SECRET|db": "DATABASE", "shop.bolt": "shop.bolt"} {
		s.databases[name] = s.databases[shopDSN]
		assert.Contains(t, s.run(1, "status "+name), "shopctl list "+want+"\n")
	}
}

func TestConnectionStringReachesNoAuditLog(t *testing.T) {
	s := newServer(t)
	job := s.quarantine("order-1")
	const oracle = "ann/SECRET@orcl"
	s.databases[oracle] = s.databases[shopDSN]
	t.Setenv("COUNTERSIGN_DATABASE", oracle)
	for _, dsn := range []string{oracle, shopDSN, "moved to " + copyDSN, "ann:SECRET@db/shop", "mysql://ann:SECRET@db", "user=ann password=SECRET"} {
		for _, args := range [][]string{{"-reason", dsn, job}, {"-reason", "r", "-operator", dsn, job}, {"-reason", "r", oracle, job, dsn}} {
			_, errs := s.runArgs(2, append([]string{"cancel"}, args...)...)
			assert.Contains(t, errs, "a connection string must be one argument")
		}
	}
	assert.Contains(t, s.run(0, "acts"), "nothing")

	s.run(0, "find mailto:ann@example.com")
	s.runArgs(0, "cancel", "-operator", "ann@example.com", "-reason", "asked by: bob@example.com, see https://example.com/17", job)
}
