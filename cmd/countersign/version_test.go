package main

import (
	"encoding/json"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVersionNamesTheCodeThatWasBuilt(t *testing.T) {
	const required = "v0.0.0-20260101000000-0123456789ab"
	for want, module := range map[string]debug.Module{
		required:                       {Version: required},
		"(devel)":                      {},
		"(devel) from ../clone":        {Version: required, Replace: &debug.Module{Path: "../clone", Version: "(devel)"}},
		"v1.2.3 from example.com/fork": {Version: required, Replace: &debug.Module{Path: "example.com/fork", Version: "v1.2.3"}},
	} {
		assert.Equal(t, "countersign "+want+" go1", describeBuild(&debug.BuildInfo{Main: module, GoVersion: "go1"}).String())
	}
}

func TestVersionNeedsNoDatabase(t *testing.T) {
	for _, database := range []string{"", "postgres://%"} {
		t.Setenv(databaseVariable, database)
		var printed build
		require.NoError(t, json.Unmarshal([]byte(succeed(t, "version", "-json")), &printed))
		assert.NotEmpty(t, printed.Version)
		assert.Equal(t, printed.String()+"\n", succeed(t, "version"))
	}
	assert.NotContains(t, succeed(t, "version", "-h"), "DATABASE")
	code, _, _ := runCommand(t, "", "version", "shop.db")
	assert.Equal(t, exitError, code)
}
