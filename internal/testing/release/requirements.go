package release

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// requirement matches a line of go.mod that requires a module. Its groups are the path and the version.
var requirement = regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`)

// raiseRequirements gives the modules of a released tree the versions that the same modules of the current
// tree require, as an upgrade does for a user. The build cache then has all their dependencies.
func raiseRequirements(released, current string) error {
	return fs.WalkDir(os.DirFS(released), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "go.mod" {
			return err
		}
		folder := filepath.Dir(name)
		err = raiseModule(filepath.Join(released, folder), filepath.Join(current, folder))
		if errors.Is(err, fs.ErrNotExist) { // the module has moved, or has no dependencies
			return nil
		}
		return err
	})
}

func raiseModule(released, current string) error {
	addSums := func(old, today []byte) []byte { return slices.Concat(old, today) }
	if err := mergeFile(released, current, "go.sum", addSums); err != nil {
		return err
	}
	return mergeFile(released, current, "go.mod", raiseVersions)
}

// raiseVersions returns an old go.mod with the versions of today's.
func raiseVersions(old, today []byte) []byte {
	versions := map[string][]byte{}
	for _, match := range requirement.FindAllSubmatch(today, -1) {
		if module := string(match[1]); versions[module] == nil { // a later line excludes a version
			versions[module] = match[2]
		}
	}
	return requirement.ReplaceAllFunc(old, func(line []byte) []byte {
		match := requirement.FindSubmatch(line)
		version, isKnown := versions[string(match[1])]
		if !isKnown {
			return line
		}
		return slices.Concat(line[:len(line)-len(match[2])], version)
	})
}

// mergeFile replaces a file in the folder released by its combination with that in the folder current.
func mergeFile(released, current, name string, combine func(old, today []byte) []byte) error {
	old, err := os.ReadFile(filepath.Join(released, name))
	if err != nil {
		return err
	}
	today, err := os.ReadFile(filepath.Join(current, name))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(released, name), combine(old, today), 0o600)
}
