# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Validates the rendered chart against the Kubernetes schemas. tools/deployments starts its pods.
build 1 chart
chart=$(echo "$work"/packages-1/millrace-chart-*.tgz)
render() { helm template millrace "$chart" --kube-version 1.35.0 "$@" >"$work/manifest.yaml"; }

helm lint --strict --kube-version 1.35.0 "$chart"
everything='internal.protocol=SSL,internal.tlsSecret=a,external.protocol=SASL_SSL,external.tlsSecret=b,external.addresses={a:1,b:1,c:1}'
everything+=',https.enabled=true,https.tlsSecret=c,caBundle.configMap=d,env[0].name=A,env[0].value=a,envFrom[0].secretRef.name=e'
everything+=',volumes[0].name=f,volumes[0].secret.secretName=f,volumeMounts[0].name=f,volumeMounts[0].mountPath=/f'
everything+=',affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=kubernetes.io/hostname'
everything+=',storage.volumes=3,bucket.url=s3://a/b,bucket.secret=g,serviceAccountName=h,podLabels.i=j'
render --set "$everything"
grep -q podAntiAffinity "$work/manifest.yaml"
for values in "$everything" brokers=5 'racks={a,b,c}' 'external.addresses={a:1000,b:1000,c:1000}' brokers=3; do
    render --set "$values"
    kubernetes-validate --strict "$work/manifest.yaml" 2>&1 | tail -n 1
done

: 'what Kubernetes refuses to change in a cluster that runs'
python=$(dirname "$(realpath "$(command -v kubernetes-validate)")")/python3
"$python" - "$work/manifest.yaml" >"$work/fixed" <<'END'
import sys
import yaml

for one in yaml.safe_load_all(open(sys.argv[1])):
    if one["kind"] == "StatefulSet":
        free = ("replicas", "template", "updateStrategy", "minReadySeconds")
        print(yaml.safe_dump({key: value for key, value in one["spec"].items() if key not in free}), end="")
END
diff - "$work/fixed" <<'END'
podManagementPolicy: Parallel
selector:
  matchLabels:
    app.kubernetes.io/instance: millrace
    app.kubernetes.io/name: millrace
serviceName: millrace-brokers
volumeClaimTemplates:
- metadata:
    name: data
  spec:
    accessModes:
    - ReadWriteOnce
    resources:
      requests:
        storage: 100Gi
END

for values in 'racks={a}' brokers=1 unknown=1 'external.addresses={a,b,c}' external.protocol=SSL internal.tlsSecret=a https.tlsSecret=a \
    bucket.url=s3://a/b bucket.secret=a 'internal.protocol=PLAINTEXT,external.addresses={a:1,b:1,c:1}'; do
    fails helm template millrace "$chart" --set "$values" >/dev/null 2>"$work/refusal"
    grep -m 1 -iE 'must|not allowed|match' "$work/refusal"
done
: 'alerts and scraping, for clusters with the operator of Prometheus'
fails grep -q monitoring.coreos.com "$work/manifest.yaml"
render --set monitoring=true
test "$(grep -c '^apiVersion: monitoring.coreos.com' "$work/manifest.yaml")" = 2
grep -q 'alert: MillraceDown' "$work/manifest.yaml"
