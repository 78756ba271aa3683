"""The tests without pods: Helm's lint, refused values, and installs on the API server."""

import base64
import json
import tomllib
from pathlib import Path
from typing import Any

from common import CHART, Failure, check, run, write
from control_plane import create
from release import Release

CLUSTER = "cluster.enabled=true"
IDS = ["runAsUser", "runAsGroup", "fsGroup"]
# The fields of a StatefulSet that cannot change, as release 0.2.0 of the chart sets them.
RELEASED_SPEC = {
    "serviceName": "pinion-nodes",
    "podManagementPolicy": "Parallel",
    "selector": {"matchLabels": {"app.kubernetes.io/name": "pinion", "app.kubernetes.io/instance": "pinion"}},
    "volumeClaimTemplates": [{
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "annotations": {"pinion/persistence-mode": "snapshot"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}},
    }],
}
VARIANTS = {
    "single": "cluster.enabled=false",
    "cluster": CLUSTER,
    "aof": "persistence.enabled=true,persistence.mode=aof,persistence.storageClass=fast,memcached.enabled=true",
    "ssd": f"{CLUSTER},persistence.enabled=true,ssd.enabled=true,cluster.failureDomain=zone",
    "tls": f"{CLUSTER},tls.existingSecret=tls,tls.authClients=true,auth.existingSecret=login,memcached.enabled=true",
    "monitored": f"{CLUSTER},serviceMonitor.enabled=true,serviceMonitor.labels.team=a,networkPolicy.enabled=true",
    "exposed": f"{CLUSTER},service.type=NodePort,serviceAccount.create=true,podSecurityContext=null",
    "customized": f"{CLUSTER},seccompProfile=io-uring.json,image.pullSecrets={{registry}},nodeSelector.disk=ssd,"
    "priorityClassName=system-cluster-critical,tolerations[0].operator=Exists,podLabels.a=b,podAnnotations.a=b,"
    "extraEnv[0].name=A,extraEnv[0].value=b,extraVolumes[0].name=a,extraVolumes[0].secret.secretName=a,"
    "extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a,spread.hosts=DoNotSchedule,settings.threads=2",
}
# Values, and a part of the error that they must cause.
REFUSALS = {
    "cluster.node=3": "not allowed",
    "persistance.enabled=true": "not allowed",
    "resources.limit.memory=1Gi": "not allowed",
    "cluster.nodes=2": "minimum",
    "cluster.enabled=yes": "boolean",
    "maxmemoryPercent=100": "maximum",
    "persistence.mode=rdb": "snapshot",
    "ssd.size=4gb": "pattern",
    "settings.max_memory=1gb": "max_memory",
    "settings.port=7000": "set by the chart",
    "settings.requirepass=secret": "use auth.existingSecret",
    "service.type=ExternalName": "LoadBalancer",
    "serviceAccount.annotations.a=b": "needs serviceAccount.create",
    "podSecurityContext.runAsUser=pinion": "integer",
    "persistence.size=-1Gi": "pattern",
    "persistence.enabled=true,persistence.size=0Gi": "greater than 0",
    "persistence.enabled=true,ssd.enabled=true,ssd.size=500m": "at least 64Mi",
    "persistence.enabled=true,persistence.size=4e9,ssd.enabled=true": "less than persistence.size",
    "settings.metrics-bind=0.0.0.0:9000": "keep port 9121",
    "settings.tls-metrics=true": "plain HTTP",
    "settings.unixsocketperm=770": "needs quotes",
    "persistence.enabled=true,persistence.size=1Gi,ssd.enabled=true": "less than persistence.size",
    "ssd.enabled=true": "needs persistence.enabled",
    "tls.authClients=true": "needs tls.existingSecret",
    f"{CLUSTER},cluster.nodes=3,cluster.replicas=3": "greater than cluster.replicas",
    f"{CLUSTER},terminationGracePeriodSeconds=30": "greater than finalSaveSeconds",
}


def variants_install(_: Path) -> None:
    _define_service_monitors()
    for name, values in VARIANTS.items():
        run("helm", "lint", "--strict", CHART, f"--set={values}")
        release = Release(f"quick-{name}", values)
        release.apply()
        _check_pod_is_admitted(release)
        if name == "monitored":
            labels = release.get("servicemonitor/pinion")["spec"]["selector"]["matchLabels"]
            selector = ",".join(f"{key}={value}" for key, value in labels.items())
            services = release.kubectl("get", "services", f"--selector={selector}", "--output=name").split()
            check(services == ["service/pinion-nodes"], f"the ServiceMonitor selects {services}")
        if name == "aof":
            _check_mode_cannot_change(release)


def _check_mode_cannot_change(release: Release) -> None:
    try:
        release.apply("persistence.mode=snapshot")
    except Failure as failure:
        check("Forbidden" in str(failure), f"expected a forbidden update from {failure}")
    else:
        raise Failure("persistence.mode was changed")


def bad_values_are_refused(_: Path) -> None:
    for values, expected in REFUSALS.items():
        try:
            run("helm", "template", CHART, f"--set={values}")
        except Failure as failure:
            check(expected in str(failure).partition("\n")[2], f"expected {expected!r} from {failure}")
        else:
            raise Failure(f"{values} was accepted")


def only_settings_restart_pods(_: Path) -> None:
    release = Release("quick-upgrade", CLUSTER)
    release.apply()
    password, template = "old\nnew", release.get("statefulset/pinion")["spec"]["template"]
    release.change_secret("pinion", {"password": password})
    release.apply("cluster.nodes=9")
    check(release.get("statefulset/pinion")["spec"]["template"] == template, "scaling changed the pod template")
    release.apply("settings.timeout=600")
    check(release.get("statefulset/pinion")["spec"]["template"] != template, "a setting left the template unchanged")
    check(release.password() == password, "an upgrade changed the password")


def notes_show_the_password(_: Path) -> None:
    release = Release("quick-notes", "auth.key=redis-password")
    release.apply()
    notes = run("helm", "get", "notes", "pinion", f"--namespace={release.namespace}")
    command, password = notes.partition("Password:")[2].splitlines()[0], release.password(key="redis-password")
    check(run("sh", "-c", command) == password, f"{command} does not print the password")
    release.change_secret("pinion", {"redis-password": "old\nnew"})
    check(run("sh", "-c", command) == "old\n", f"{command} does not print the first password")


def upgrade_follows_kubectl_scale(_: Path) -> None:
    release = Release("quick-scale", CLUSTER)
    release.apply()
    release.kubectl("scale", "statefulset/pinion", "--replicas=9")
    release.apply("cluster.nodes=4", force=True)
    check(release.get("statefulset/pinion")["spec"]["replicas"] == 4, "the upgrade did not scale")


def failure_domain_follows_version(_: Path) -> None:
    for version, field in {"1.34.0": "spec.nodeName", "1.35.0-eks-1": "labels['topology.kubernetes.io/zone']"}.items():
        manifests = run("helm", "template", CHART, f"--set={CLUSTER}", f"--kube-version={version}")
        check(field in manifests, f"Kubernetes {version} does not use {field}")


def settings_become_toml(work: Path) -> None:
    settings = {"maxclients": 1000000, "rebalance": True, "user": ['app on ~"a"* +@all'], "maxmemory": "1gb"}
    values = {"settings": settings, "origins": '[[origin]]\nname = "orders"\nread = """SELECT\n  1"""\n'}
    config = _config(_render(work, values))
    check(all(repr(config[name]) == repr(value) for name, value in settings.items()), f"wrong settings: {config}")
    check(config["origin"] == [{"name": "orders", "read": "SELECT\n  1"}], f"wrong origins: {config}")


def secrets_stay_in_secrets(work: Path) -> None:
    names = ["masterauth", "bucket-secret-key", "tls-key-file-pass", "rename-command", "unknown-to-the-chart"]
    cases: list[dict[str, Any]] = [{"settings": {name: "hunter2"}} for name in names]
    cases += [{"settings": {"user": ["app on >hunter2"]}}, {"origins": '[[origin]]\ndsn = "password=hunter2"'}]
    for values in cases:
        objects = _render(work, values)
        check("hunter2" not in str(objects) and "hunter2" in str(_config(objects)), f"{values} is not in a Secret")


def every_quantity_is_a_size(work: Path) -> None:
    sizes = {"1.5Gi": 3 << 29, "500M": 5e8, "+.5T": 5e11, "2E9": 2e9, "1.1e+9": 11e8, "70000Ki": 71680000, 10**10: 1e10}
    for (size, size_bytes), volume in zip(sizes.items(), ["2G", "0.5Gi", "1E", 3e9, "2e9", "1Pi", "1.Ti"], strict=True):
        persistence = {"enabled": True, "size": volume, "storageClass": "-"}
        objects = _render(work, {"persistence": persistence, "ssd": {"enabled": True, "size": size}})
        check(int(_config(objects)["l2-size"]) == size_bytes, f"{size} is not {size_bytes} bytes")
        claim = objects["StatefulSet/pinion"]["spec"]["volumeClaimTemplates"][0]["spec"]
        check(claim["storageClassName"] == "", f"the claim has a class: {claim}")


def ids_can_be_changed_or_removed(work: Path) -> None:
    cases: list[tuple[object, list[int], int]] = [
        ({}, [65532] * 3, 0o440),
        ({"runAsUser": 1000680000, "fsGroup": 0}, [1000680000, 65532, 0], 0o440),
        (dict.fromkeys(IDS), [], 0o444),
        (None, [], 0o444),
    ]
    for given, ids, mode in cases:
        values = {"podSecurityContext": given, "tls": {"existingSecret": "tls"}, "settings": {"timeout": 1}}
        pod = _render(work, values)["StatefulSet/pinion"]["spec"]["template"]["spec"]
        context = pod["securityContext"]
        check([context[name] for name in IDS if name in context] == ids, f"{given} gives {context}")
        modes = [volume["secret"]["defaultMode"] for volume in pod["volumes"] if "secret" in volume]
        check(modes == [mode] * 3, f"{given} gives the modes {modes}")
        check("subPath" not in str(pod) and "secretKeyRef" not in str(pod), "a Secret would not be updated")


def account_and_service_follow_values(_: Path) -> None:
    release = Release("quick-account", CLUSTER)
    created = "serviceAccount.create=true,serviceAccount.annotations.a=b,service.annotations.a=b"
    existing = "serviceAccount.name=own,serviceAccount.automountServiceAccountToken=true"
    for values, expected in {
        f"{created},service.type=LoadBalancer": ("pinion", False, "LoadBalancer", 2),
        f"{existing},service.type=NodePort": ("own", True, "NodePort", 0),
        CLUSTER: ("default", False, "ClusterIP", 0),
    }.items():
        release.values = [CLUSTER]
        release.apply(values)
        pod, service = release.get("statefulset/pinion")["spec"]["template"]["spec"], release.get("service/pinion")
        objects = release.get("services,serviceaccounts")["items"]
        annotated = sum("a" in item["metadata"].get("annotations", {}) for item in objects)
        found = pod["serviceAccountName"], pod["automountServiceAccountToken"], service["spec"]["type"], annotated
        check(found == expected, f"{values} gives {found}")
    ports = [port["port"] for port in release.get("service/pinion-nodes")["spec"]["ports"]]
    check(16379 in ports, f"the headless service has only the ports {ports}")


def released_chart_can_be_upgraded(work: Path) -> None:
    """The values are those of --reuse-values, which omits the ones that 0.2.0 lacks."""
    values = dict.fromkeys(["service", "serviceAccount", "podSecurityContext"]) | {"persistence": {"enabled": True}}
    spec = _render(work, values, dry_run="client")["StatefulSet/pinion"]["spec"]
    del spec["replicas"]
    context = spec.pop("template")["spec"]["securityContext"]
    check(spec == RELEASED_SPEC, f"an immutable field has changed: {spec}")
    check(all(context.get(name) == 65532 for name in IDS), f"the IDs have changed: {context}")


CHECKS = [
    bad_values_are_refused,
    failure_domain_follows_version,
    settings_become_toml,
    secrets_stay_in_secrets,
    every_quantity_is_a_size,
    ids_can_be_changed_or_removed,
    account_and_service_follow_values,
    released_chart_can_be_upgraded,
    variants_install,
    only_settings_restart_pods,
    notes_show_the_password,
    upgrade_follows_kubectl_scale,
]


def _render(work: Path, values: object, dry_run: str = "server") -> dict[str, Any]:
    """The chart's objects by KIND/NAME."""
    manifests = run("helm", "template", "pinion", CHART, f"--values={write(work / 'values.json', json.dumps(values))}")
    objects = json.loads(run("kubectl", "apply", f"--dry-run={dry_run}", "-f-", "--output=json", stdin=manifests))
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in objects["items"]}


def _config(objects: dict[str, Any]) -> dict[str, Any]:
    """The settings in the file that the pods mount."""
    volume = objects["StatefulSet/pinion"]["spec"]["template"]["spec"]["volumes"][0]
    if "configMap" in volume:
        return tomllib.loads(objects[f"ConfigMap/{volume['configMap']['name']}"]["data"]["pinion.toml"])
    encoded = objects[f"Secret/{volume['secret']['secretName']}"]["data"]["pinion.toml"]
    return tomllib.loads(base64.b64decode(encoded).decode())


def _check_pod_is_admitted(release: Release) -> None:
    """Pod Security is enforced only on pods, and no controller is running to create them."""
    spec = release.get("statefulset/pinion")["spec"]
    pod = spec["template"]["spec"]
    for claim in spec.get("volumeClaimTemplates", []):
        pod["volumes"].append({"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "claim"}})
    metadata = {"name": "pinion-0", "namespace": release.namespace}
    create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod}, "--dry-run=server")


def _define_service_monitors() -> None:
    """A stand-in for the Prometheus Operator's definition, which accepts any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    kind = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    create({**kind, "metadata": {"name": "servicemonitors.monitoring.coreos.com"}, "spec": spec})
