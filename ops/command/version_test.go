package command

import (
	"runtime/debug"
	"testing"

	"github.com/countersign/countersign/internal/buildinfo"
	"github.com/stretchr/testify/assert"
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

func TestProgramWithoutAVersionIsKnownByItsCommit(t *testing.T) {
	commit := debug.BuildSetting{Key: "vcs.revision", Value: "0123456789abcdef"}
	for want, info := range map[string]debug.BuildInfo{
		"v1.2.3":             {Main: debug.Module{Version: "v1.2.3"}, Settings: []debug.BuildSetting{commit}},
		"0123456789ab":       {Main: debug.Module{Version: "(devel)"}, Settings: []debug.BuildSetting{commit}},
		"0123456789ab+dirty": {Settings: []debug.BuildSetting{commit, {Key: "vcs.modified", Value: "true"}}},
		"":                   {Main: debug.Module{Version: "(devel)"}},
	} {
		assert.Equal(t, want, buildinfo.Program(&info))
	}
}

func TestVersionOfAnotherProgramIsThatOfTheLibrary(t *testing.T) {
	const libraryModule = "github.com/countersign/countersign"
	info := &debug.BuildInfo{
		Main:      debug.Module{Path: "example.com/shopctl", Version: "v9.0.0"},
		Deps:      []*debug.Module{{Path: libraryModule + "/observe/otel", Version: "v2.0.0"}, {Path: libraryModule, Version: "v1.2.3"}},
		GoVersion: "go1",
	}
	assert.Equal(t, "countersign v1.2.3 go1", describeBuild(info).String())
}
