package main

import (
	"flag"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/retention"
)

func TestMistakesAreRefusedWithARemedy(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	for remedy, args := range map[string][]string{
		"name the database":            {},
		"only the database is one":     {path, "other.db"},
		"see countersign-server -h":    {"-port", "80", path},
		"both -tls-cert and -tls-key":  {"-tls-key", "key.pem", path},
		"either -tls-cert or -plain":   {"-tls-cert", "a.pem", "-tls-key", "b.pem", "-plaintext", path},
		"-keys-tables needs -keys":     {"-keys-tables", "keys", path},
		"-max-streams is negative":     {"-max-streams", "-1", path},
		"-tokens is empty":             {"-tokens", "", path},
		"-keys is empty":               {"-keys=", path},
		"-tls-cert is empty":           {"-tls-cert", "", path},
		"like 12h, 30d, 4w or forever": {"-keep", "30", path},
		"-keep-job-ids needs a -keep":  {"-keep-job-ids", "52w", path},
		"a -keep that is not longer":   {"-keep", "30d", "-keep-job-ids", "7d", path},
		"-prune-interval needs a":      {"-keep", "forever", "-prune-interval", "7d", path},
		"-listen must be like":         {"-listen", "7411", path},
	} {
		assert.Contains(t, refusal(t, withToken, append(args, "-create")...), remedy)
	}
	assert.Contains(t, refusal(t, nil, "-create", path), "callers need tokens")
	short := refusal(t, variables{tokenVariable: "hunter2"}, "-create", path)
	assert.Contains(t, short, "COUNTERSIGN_TOKEN has fewer than 16 characters")
	assert.NotContains(t, short, "hunter2")
	assert.NoFileExists(t, path)
}

func TestSecretInTheWrongPlaceIsNotPrinted(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	for _, secret := range []string{
		"0123456789abcdefS3CRET", "/bWFu/S3CRET+aGFuZHM0NQ==", "-S3CRET_url-safe-base64", "eyJhbGciOi.S3CRET.c2lnbmF0dXJl",
		`{"callers": [{"token": "S3CRET"}]}`, "-----BEGIN PRIVATE KEY-----\nS3CRET==\n-----END PRIVATE KEY-----",
	} {
		for _, args := range [][]string{
			{"-tokens", secret, path}, {"-tokens=" + secret, path}, {"-tls-cert", secret, "-tls-key", secret, path}, {secret},
			{"-keep", secret, path}, {"-max-streams", secret, path}, {"-plaintext=" + secret, path}, {"-listen", secret, path}, {"-keys", secret, path},
		} {
			assert.NotContains(t, refusal(t, withToken, args...), "S3CRET", "%q", args)
		}
	}
	short := refusal(t, nil, "-tokens", "S3CRET.v1", path)
	assert.NotContains(t, short, "S3CRET")
	assert.Contains(t, short, "-tokens must name a file")
	assert.Contains(t, refusal(t, withToken, path), path, "a path is no secret")
}

func TestOnlyAnExplicitForeverKeepsTheIDsOfTicks(t *testing.T) {
	t.Parallel()
	for flags, want := range map[string]retention.Policy{
		"-keep 30d":                           {Jobs: 30 * day},
		"-keep 30d -keep-job-ids 60d":         {Jobs: 30 * day, JobIDs: 60 * day},
		"-keep 30d -keep-job-ids forever":     {Jobs: 30 * day, JobIDs: app.Forever},
		"-keep forever -keep-job-ids forever": {},
		"-keep-job-ids forever":               {},
	} {
		c, err := parseConfig(append(strings.Fields(flags), "shop.db"), func(string) string { return token })
		require.NoError(t, err, flags)
		assert.Equal(t, want, c.policy(), flags)
	}
}

// Nothing listens on these addresses.
func TestPlainTextBeyondLoopbackNeedsAFlag(t *testing.T) {
	t.Parallel()
	isAccepted := func(args ...string) bool {
		c, err := parseConfig(append(args, "shop.db"), func(string) string { return token })
		require.NoError(t, err)
		_, err = c.address()
		return err == nil
	}
	assert.True(t, isAccepted())
	for _, address := range []string{"127.0.0.1:1", "[::1]:1", "localhost:0"} {
		assert.True(t, isAccepted("-listen", address), address)
	}
	for _, address := range []string{":1", "0.0.0.0:1", "[::]:1", "192.0.2.1:1"} {
		assert.False(t, isAccepted("-listen", address), address)
		assert.True(t, isAccepted("-listen", address, "-plaintext"), address)
		assert.True(t, isAccepted("-listen", address, "-tls-cert", "a.pem", "-tls-key", "b.pem"), address)
	}
}

func TestPeriodsNeedAUnit(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "30d": 30 * day, "4w": 28 * day, "forever": app.Forever,
		"": 0, "0": 0, "30": 0, "30s": 0, "0d": 0, "-1h": 0, "30 days": 0, "99999999w": 0,
	} {
		var p period
		assert.Equal(t, want == 0, p.Set(text) != nil, text)
		assert.Equal(t, want, time.Duration(p), text)
	}
}

func TestHelpAndReferenceHaveEveryFlag(t *testing.T) {
	t.Parallel()
	help := new(output)
	require.Equal(t, 0, run(t.Context(), withToken.process([]string{"-h"}, help, new(output))))
	reference, err := os.ReadFile(root + "docs/reference/remote.md")
	require.NoError(t, err)
	new(config).flags().VisitAll(func(f *flag.Flag) {
		assert.Contains(t, help.String(), "\n  -"+f.Name)
		assert.Regexp(t, "`-"+f.Name+"[ `]", string(reference))
	})
}
