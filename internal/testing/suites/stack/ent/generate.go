//go:build ignore

// This program generates the package. Run it in this folder, and go mod tidy afterwards:
//
//	go run -mod=mod generate.go
package main

import (
	"errors"
	"log"
	"os"

	"entgo.io/ent/entc"
	"entgo.io/ent/entc/gen"
)

func main() {
	sql, err := gen.NewStorage("sql")
	if err != nil {
		log.Fatal(err)
	}
	sql.SchemaMode &^= gen.Migrate // migrations need Atlas, which is slow to compile
	err = entc.Generate("./schema", &gen.Config{Storage: sql, Features: []gen.Feature{gen.FeatureExecQuery}})
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(os.RemoveAll("enttest"), os.RemoveAll("hook"), os.RemoveAll("runtime")); err != nil {
		log.Fatal(err)
	}
}
