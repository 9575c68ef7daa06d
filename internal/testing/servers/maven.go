package servers

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

const needsMaven = "Java 17 and Maven in PATH, or Debian and root to install them, to download "

// A javaPackage is a Java library or server in a Maven repository.
type javaPackage struct{ group, name, version string }

func (a javaPackage) String() string { return a.group + ":" + a.name + ":" + a.version }

const pom = `<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>countersign</groupId><artifactId>testserver</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>
  </dependencies>
</project>
`

// mavenMu allows one installation at a time. Two runs of Maven 3.8 can damage their shared
// local repository.
var mavenMu sync.Mutex

// javaCommand returns the start of a command that runs a class of the package. If necessary, it
// downloads the package with its dependencies from the repository that Maven is set up for.
func javaCommand(ctx context.Context, a javaPackage) ([]string, error) {
	mavenMu.Lock()
	defer mavenMu.Unlock()
	java, err := findOrInstall(ctx, "java", "default-jre-headless")
	if err != nil {
		return nil, err
	}
	name := a.name + "-" + a.version
	works := func(home string) bool {
		_, err := os.Stat(filepath.Join(home, "libs", name+".jar"))
		return err == nil
	}
	home, err := installOnce(name, works, func(home string) error { return download(ctx, a, home) })
	if err != nil {
		return nil, err
	}
	// The servers live for minutes, so a quick start matters more than the best machine code.
	return []string{
		java, "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData",
		"-cp", filepath.Join(home, "libs", "*"),
	}, nil
}

// download copies the jars of the package and of its dependencies to home/libs.
func download(ctx context.Context, a javaPackage, home string) error {
	maven, err := findOrInstall(ctx, "mvn", "maven")
	if err != nil {
		return err
	}
	if err := os.Mkdir(home, 0o700); err != nil {
		return err
	}
	file := filepath.Join(home, "pom.xml")
	if err := os.WriteFile(file, fmt.Appendf(nil, pom, a.group, a.name, a.version), 0o600); err != nil {
		return err
	}
	_, err = runProgram(ctx, nil, maven, "--quiet", "--batch-mode", "--file", file,
		"dependency:copy-dependencies", "-DoutputDirectory="+filepath.Join(home, "libs"))
	return err
}

// findOrInstall returns the path of a program. It installs the Debian package if necessary.
func findOrInstall(ctx context.Context, program, debianPackage string) (string, error) {
	if path, err := exec.LookPath(program); err == nil {
		return path, nil
	}
	if err := installDebianPackage(ctx, debianPackage); err != nil {
		return "", fmt.Errorf("%s is not in PATH; installing it: %w", program, err)
	}
	return exec.LookPath(program)
}
