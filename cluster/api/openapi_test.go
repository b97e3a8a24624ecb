package api

import (
	"bytes"
	"encoding/json"
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "write the types of this package into docs/openapi.json")

const openAPI = "../../docs/openapi.json"

type object = map[string]any

// document is the OpenAPI file. People write all of it but the schemas. A test in systest holds the
// answers of real nodes against it.
type document struct {
	OpenAPI    json.RawMessage `json:"openapi"`
	Info       json.RawMessage `json:"info"`
	Servers    json.RawMessage `json:"servers"`
	Security   json.RawMessage `json:"security"`
	Paths      json.RawMessage `json:"paths"`
	Components struct {
		SecuritySchemes json.RawMessage `json:"securitySchemes"`
		Responses       json.RawMessage `json:"responses"`
		Schemas         object          `json:"schemas"`
	} `json:"components"`
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func parse[T any](text []byte) (v T) {
	err := json.Unmarshal(text, &v)
	return must(v, err)
}

func sources(dir string) (texts []string) {
	for _, path := range must(filepath.Glob(dir + "/[^.]*.go")) {
		if !strings.HasSuffix(path, "_test.go") {
			texts = append(texts, string(must(os.ReadFile(path))))
		}
	}
	if len(texts) == 0 {
		panic(dir + " has no Go files")
	}
	return texts
}

func TestOpenAPIHasTheRoutesOfServerAndClient(t *testing.T) {
	paths := parse[map[string]map[string]struct{ Parameters []struct{ Name string } }](parse[document](must(os.ReadFile(openAPI))).Paths)
	server, client := strings.Join(sources("../internal/adminhttp"), ""), strings.Join(sources("../../client/admin"), "")
	routes, described := map[string]bool{}, map[string]bool{}
	for _, m := range regexp.MustCompile(`\.Handle(?:Func)?\("([^"]+)"`).FindAllStringSubmatch(server, -1) {
		routes[m[1]] = true
	}
	for _, m := range regexp.MustCompile(`(?:Query\(\)\.Get\(|PathValue\(|(?:flag|boundedNumber)\(r, )"(\w+)"`).FindAllStringSubmatch(server, -1) {
		routes["?"+m[1]] = true
	}
	for path, methods := range paths {
		for method, op := range methods {
			described[strings.ToUpper(method)+" "+path] = true
			for _, p := range op.Parameters {
				described["?"+p.Name] = true
			}
		}
		if !strings.Contains(client, `"`+path+`"`) && !strings.HasPrefix(path, "/debug/") { // profiles are for go tool pprof
			t.Errorf("client/admin lacks %s", path)
		}
	}
	if !maps.Equal(routes, described) {
		t.Errorf("the handlers have\n%q\nbut %s has\n%q", slices.Sorted(maps.Keys(routes)), openAPI, slices.Sorted(maps.Keys(described)))
	}
}

func TestOpenAPIHasTheTypesOfThisPackage(t *testing.T) {
	doc, want := parse[document](must(os.ReadFile(openAPI))), schemas()
	if *rewrite {
		doc.Components.Schemas = want
		must(0, os.WriteFile(openAPI, append(must(json.MarshalIndent(doc, "", "  ")), '\n'), 0o644))
	}
	description := regexp.MustCompile(`,"description":"(\\.|[^"\\])*"|"description":"(\\.|[^"\\])*",?`)
	shape := func(v any) []byte { return description.ReplaceAll(must(json.Marshal(v)), nil) }
	all := maps.Clone(want)
	maps.Copy(all, doc.Components.Schemas)
	for name := range all {
		if got, want := shape(doc.Components.Schemas[name]), shape(want[name]); !bytes.Equal(got, want) {
			t.Errorf("the schema %s is\n%s\nwant\n%s\nrun go test ./cluster/api -rewrite", name, got, want)
		}
	}
}

// schemas describes the structs of this package. It reads the source, which also has the comments.
func schemas() object {
	structs, docs := map[string]*ast.StructType{}, map[string]*ast.CommentGroup{}
	for _, text := range sources(".") {
		for _, d := range must(parser.ParseFile(token.NewFileSet(), "", text, parser.ParseComments)).Decls {
			if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.TYPE {
				spec := d.Specs[0].(*ast.TypeSpec)
				if s, ok := spec.Type.(*ast.StructType); ok {
					structs[spec.Name.Name], docs[spec.Name.Name] = s, d.Doc
				}
			}
		}
	}
	all := object{}
	for name, s := range structs {
		properties, required := object{}, []string{}
		for fields := s.Fields.List; len(fields) > 0; {
			f := fields[0]
			if fields = fields[1:]; f.Names == nil {
				fields = slices.Concat(structs[types.ExprString(f.Type)].Fields.List, fields)
				continue
			}
			key, _, optional := strings.Cut(reflect.StructTag(strings.Trim(f.Tag.Value, "`")).Get("json"), ",")
			if key == "-" {
				continue
			}
			kind, pointer := strings.CutPrefix(types.ExprString(f.Type), "*")
			schema := schemaOf(kind)
			if !optional {
				if required = append(required, key); pointer {
					schema = object{"oneOf": []object{schema, {"type": "null"}}}
				}
			}
			properties[key] = describe(schema, f.Doc.Text()+f.Comment.Text())
		}
		all[name] = describe(object{"type": "object", "properties": properties, "required": required}, docs[name].Text())
	}
	return all
}

func schemaOf(kind string) object {
	if item, ok := strings.CutPrefix(kind, "[]"); ok {
		return object{"type": "array", "items": schemaOf(item)}
	}
	if value, ok := strings.CutPrefix(kind, "map[string]"); ok {
		return object{"type": "object", "additionalProperties": schemaOf(value)}
	}
	switch kind {
	case "string":
		return object{"type": "string"}
	case "bool":
		return object{"type": "boolean"}
	case "float64":
		return object{"type": "number"}
	case "int", "int32", "int64", "uint32", "uint64":
		return object{"type": "integer", "format": "int64"}
	case "time.Time":
		return object{"type": "string", "format": "date-time"}
	case "json.RawMessage":
		return object{}
	}
	return object{"$ref": "#/components/schemas/" + kind}
}

func describe(schema object, comment string) object {
	if comment != "" {
		schema["description"] = strings.TrimSpace(comment)
	}
	return schema
}
