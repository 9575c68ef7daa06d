package main

import (
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// admin returns the endpoint of -admin, which the log names before the server says that it listens.
func (s server) admin(t *testing.T) endpoint {
	t.Helper()
	s.log.await(t, "serving alerts and metrics")
	return endpoint{url: regexp.MustCompile(`url=(\S+)`).FindStringSubmatch(s.log.String())[1], client: s.client}
}

// signedIn returns an endpoint whose requests have a name and a password.
func (e endpoint) signedIn(t *testing.T, password string) endpoint {
	address, err := url.Parse(e.url)
	require.NoError(t, err)
	address.User = url.UserPassword("ada", password)
	e.url = address.String()
	return e
}

// awaitPage returns a page as soon as it has a status and matches a pattern. A monitor's first read can take longer than
// the monitor waits.
func (e endpoint) awaitPage(t *testing.T, path string, status int, pattern string) (page string) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		got, body := e.send(t, http.MethodGet, path, "")
		require.Equal(t, status, got, body)
		require.Regexp(t, pattern, body)
		page = body
	}, hang, poll)
	return page
}

func TestAdminRoutesAreOnlyOnTheirOwnAddress(t *testing.T) {
	t.Parallel()
	env := variables{tokenVariable: token, consolePasswordVariable: "secret"}
	path := newPath(t, "shop.db")
	without := start(t, env, "-create", path)
	without.stop()
	assert.NotContains(t, without.log.String(), "alerts")

	s := start(t, env, "-admin", anyPort, path)
	for _, page := range []string{"/", "/alerts", "/metrics"} {
		s.awaitPage(t, page, http.StatusNotFound, "not found")
	}
	admin := s.admin(t)
	assert.Equal(t, http.StatusUnauthorized, admin.as(token).status(t, "ReadCapabilities", "{}"))
	admin.awaitPage(t, "/alerts", http.StatusOK, `"healthy":true`)

	assert.Equal(t, 0, s.stop())
	assert.NotContains(t, s.log.String(), "secret")
}

func TestConsoleNeedsItsPasswordAndHasTheRightsOfBasicAuth(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	closed := start(t, withToken, "-admin", anyPort, "-create", path).admin(t)
	closed.signedIn(t, "").awaitPage(t, "/", http.StatusNotFound, consolePasswordVariable)

	admin := start(t, variables{tokenVariable: token, consolePasswordVariable: "secret\n"}, "-admin", anyPort, path).admin(t)
	for _, stranger := range []endpoint{admin, admin.signedIn(t, ""), admin.signedIn(t, token)} {
		stranger.awaitPage(t, "/", http.StatusUnauthorized, "Sign in")
	}
	operator := admin.signedIn(t, "secret")
	operator.awaitPage(t, "/", http.StatusOK, "ada")
	operator.awaitPage(t, "/?page=erase", http.StatusForbidden, "")
	operator.awaitPage(t, "/?page=limits", http.StatusForbidden, "")
}

func TestJobAgeChangesOnlyTheLimitOfJobs(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	inThePast(t, path, time.Hour, func(past endpoint) { past.record(t, "42") })
	adminWith := func(flags ...string) endpoint {
		return start(t, withToken, append(flags, "-admin", anyPort, path)...).admin(t)
	}
	adminWith().awaitPage(t, "/alerts", http.StatusServiceUnavailable, `"waiting":1`)
	adminWith("-job-age", "2h").awaitPage(t, "/alerts", http.StatusOK, `"waiting":1`)

	inThePast(t, path, time.Minute, func(past endpoint) {
		past.call(t, "FailOccurrence", `{"lease": "`+past.claim(t, "worker")+`", "never": true}`)
	})
	adminWith("-job-age", "2h").awaitPage(t, "/alerts", http.StatusServiceUnavailable, `"quarantined":1`)
}

// The server runs no Go worker, whose writes would reveal the failure.
func TestAdminReportsThatWritesFail(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.DB().ExecContext(t.Context(), "CREATE TRIGGER broken BEFORE INSERT ON countersign_store BEGIN SELECT RAISE(ABORT, 'broken'); END")
	require.NoError(t, err)

	admin := start(t, withToken, "-admin", anyPort, path).admin(t)
	admin.awaitPage(t, "/alerts", http.StatusServiceUnavailable, "writes to the store fail")
	admin.awaitPage(t, "/metrics", http.StatusOK, `(?m)^countersign_store_writes_failing\S* 1$`)
}

func TestOperationsAreMeasuredOnEachDatabase(t *testing.T) {
	t.Parallel()
	for name, newDatabase := range databases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			database := newDatabase(t)
			tables := newTables()
			s := start(t, withToken, "-admin", anyPort, "-create", "-tables", tables, database)
			defer dropTables(t, database, tables)
			defer s.stop()
			s.record(t, "42")
			metrics := s.admin(t).awaitPage(t, "/metrics", http.StatusOK, `(?m)^countersign_jobs_waiting\{.*"send-invoice".*\} 1$`)
			assert.Regexp(t, `(?m)^countersign_operation_duration_seconds_count\{kind="send-invoice",operation="record jobs".*\} 1$`, metrics)
		})
	}
}

func TestMeasuringKeepsTheCallersTrace(t *testing.T) {
	t.Parallel()
	const trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	s := start(t, withToken, "-admin", anyPort, "-create", newPath(t, "shop.db"))
	s.call(t, "RegisterTriggers", `{"triggers": [{"id": "mail", "schema": "true"}]}`)
	s.call(t, "RecordOccurrences", `{"records": [{"trigger": "mail", "idempotencyId": "1", "payload": {}}], "trace": "`+trace+`"}`)
	_, claimed := s.send(t, http.MethodPost, "/"+storeService+"/ClaimOccurrences", `{"worker": "w"}`)
	assert.Contains(t, claimed, trace)
}

func TestAdminSpeaksTLSWithTheServersCertificate(t *testing.T) {
	t.Parallel()
	pair := newKeyPair(t)
	certFile, keyFile := newPath(t, "cert.pem"), newPath(t, "key.pem")
	replaceFile(t, certFile, pair.certificate)
	replaceFile(t, keyFile, pair.key)
	admin := start(t, withToken, "-admin", anyPort, "-tls-cert", certFile, "-tls-key", keyFile, "-create", newPath(t, "shop.db")).admin(t)
	admin.trusting(t, pair, false).awaitPage(t, "/metrics", http.StatusOK, "countersign_store_up")
	admin.url = strings.Replace(admin.url, "https:", "http:", 1)
	admin.awaitPage(t, "/metrics", http.StatusBadRequest, "HTTPS")
}

// Nothing listens on these addresses.
func TestPlainAdminBeyondLoopbackNeedsAFlag(t *testing.T) {
	t.Parallel()
	errorOf := func(args ...string) error {
		c, err := parseConfig(append(args, "shop.db"), func(string) string { return token })
		require.NoError(t, err)
		_, err = c.adminAddress()
		return err
	}
	assert.NoError(t, errorOf("-admin", "127.0.0.1:1"))
	for _, address := range []string{":1", "0.0.0.0:1", "[::]:1"} {
		assert.ErrorContains(t, errorOf("-admin", address), "pass -tls-cert and -tls-key, or -plaintext")
		assert.NoError(t, errorOf("-admin", address, "-plaintext"))
		assert.NoError(t, errorOf("-admin", address, "-tls-cert", "a.pem", "-tls-key", "b.pem"))
	}
}

func TestMistakesInAdminFlagsCreateNoStore(t *testing.T) {
	t.Parallel()
	taken, err := new(net.ListenConfig).Listen(t.Context(), "tcp", anyPort)
	require.NoError(t, err)
	defer taken.Close()
	path := newPath(t, "shop.db")
	for remedy, args := range map[string][]string{
		"-admin is empty":             {"-admin", ""},
		"-admin must be like":         {"-admin", "9090"},
		"another address with -admin": {"-admin", taken.Addr().String()},
		"-job-age needs -admin":       {"-job-age", "1h"},
		"-job-age must be positive":   {"-admin", anyPort, "-job-age", "0"},
	} {
		assert.Contains(t, refusal(t, withToken, append(args, "-create", path)...), remedy)
	}
	assert.NoFileExists(t, path)
}
