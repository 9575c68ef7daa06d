package main

import (
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestJobsOfAPackageAreComplements(t *testing.T) {
	unlisted := testPackage{folder: "new", hasTests: true}
	plain := testPackage{folder: "conformance", hasTests: true}
	split := testPackage{folder: "store/mongo", hasTests: true}
	for mode, want := range map[raceMode][]job{
		raceAsPlanned: {
			{split, "-run=" + longBackendTests, false},
			{split, "-skip=" + longBackendTests, true},
			{unlisted, "-skip=", true},
			{plain, "-run=.", false},
		},
		raceOnly: {{split, "-skip=" + longBackendTests, true}, {unlisted, "-skip=", true}},
		raceOff:  {{split, "-run=.", false}, {unlisted, "-run=.", false}, {plain, "-run=.", false}},
	} {
		assert.Equal(t, want, planJobs([]testPackage{unlisted, plain, split}, mode), mode)
	}
}

func TestPlanNamesFoldersThatExist(t *testing.T) {
	for _, folder := range slices.AppendSeq(slices.Clone(longest), maps.Keys(withoutRace)) {
		assert.DirExists(t, filepath.Join("../../..", folder))
	}
}
