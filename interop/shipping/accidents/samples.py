"""One object of each kind that kube-apiserver stores, in an order in which they can be created."""
import base64
from typing import Any

NAME = "sample"
LABELS = {"app": NAME}
POD = {"containers": [{"name": "main", "image": "example.com/main:1"}], "nodeSelector": {"on": "no-node"}}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": POD}
JOB = {"template": {"spec": {**POD, "restartPolicy": "Never"}}}
SIZE = {"storage": "1Gi"}
DRIVER = "driver.example.com"
DEVICES = {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": NAME}}]}}
RULES = [{"apiGroups": ["example.com"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["nothings"]}]
WEBHOOKS = [{"name": "hook.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": RULES,
             "clientConfig": {"service": {"namespace": NAME, "name": NAME}}}]
RIGHTS = [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]
SUBJECTS = [{"kind": "ServiceAccount", "name": NAME, "namespace": NAME}]
RBAC = "rbac.authorization.k8s.io"


def sample(version: str, kind: str, name: str = NAME, **fields: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": {"example.com/note": kind}}, **fields}


def workload(kind: str, **spec: Any) -> dict[str, Any]:
    """Each has labels of its own, so that none adopts the pods of another."""
    labels = {"app": kind}
    selector = labels if kind == "ReplicationController" else {"matchLabels": labels}
    version = "v1" if kind == "ReplicationController" else "apps/v1"
    return sample(version, kind, spec={"selector": selector, "template": {**TEMPLATE, "metadata": {"labels": labels}}, **spec})


def samples(certificate_request: bytes) -> list[dict[str, Any]]:
    return [
        sample("v1", "Namespace"),
        sample("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.com", spec={
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True,
                          "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]}),
        sample("example.com/v1", "Widget", spec={"size": 3}),
        sample("v1", "ServiceAccount", automountServiceAccountToken=False),
        sample("v1", "ConfigMap", data={"mode": "fast"}, binaryData={"raw": "AP8="}),
        sample("v1", "Secret", data={"password": "c2VzYW1l"}),
        sample("v1", "Endpoints", "external", subsets=[{"addresses": [{"ip": "10.9.0.1"}], "ports": [{"port": 80}]}]),
        sample("v1", "Event", involvedObject={"kind": "Pod", "namespace": NAME, "name": NAME}, reason="Sampled"),
        sample("v1", "Node", spec={"podCIDR": "10.8.0.0/24", "unschedulable": True}),
        sample("v1", "PersistentVolume", spec={"accessModes": ["ReadWriteOnce"], "capacity": SIZE, "hostPath": {"path": "/sample"}}),
        sample("v1", "PersistentVolumeClaim", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": SIZE}}),
        sample("v1", "Pod", spec={**POD, "serviceAccountName": NAME}),
        sample("v1", "PodTemplate", template=TEMPLATE),
        sample("v1", "LimitRange", spec={"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "5Gi"}}]}),
        sample("v1", "Service", spec={"type": "NodePort", "selector": LABELS, "ports": [{"port": 80}]}),
        workload("ReplicationController"),
        workload("DaemonSet"),
        workload("Deployment"),
        workload("ReplicaSet"),
        workload("StatefulSet", serviceName=NAME),
        sample("apps/v1", "ControllerRevision", revision=1, data={"mode": "fast"}),
        sample("autoscaling/v2", "HorizontalPodAutoscaler",
               spec={"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": NAME}}),
        sample("batch/v1", "CronJob", spec={"schedule": "0 0 1 1 *", "suspend": True, "jobTemplate": {"spec": JOB}}),
        sample("batch/v1", "Job", spec={**JOB, "suspend": True}),
        sample("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", webhooks=WEBHOOKS),
        sample("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", webhooks=WEBHOOKS),
        sample("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy",
               spec={"matchConstraints": {"resourceRules": RULES}, "validations": [{"expression": "true"}]}),
        sample("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding", spec={"policyName": NAME, "validationActions": ["Deny"]}),
        sample("certificates.k8s.io/v1", "CertificateSigningRequest",
               spec={"request": base64.b64encode(certificate_request).decode(), "signerName": "example.com/signer", "usages": ["client auth"]}),
        sample("coordination.k8s.io/v1", "Lease", spec={"holderIdentity": NAME}),
        sample("discovery.k8s.io/v1", "EndpointSlice", addressType="IPv4", endpoints=[{"addresses": ["10.9.0.2"]}], ports=[{"port": 80}]),
        sample("events.k8s.io/v1", "Event", "newer", regarding={"kind": "Pod", "namespace": NAME, "name": NAME}, reason="Sampled", action="Sample",
               type="Normal", eventTime="2026-01-01T00:00:00.000000Z", reportingController="example.com/test", reportingInstance="test"),
        sample("flowcontrol.apiserver.k8s.io/v1", "PriorityLevelConfiguration",
               spec={"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": {"type": "Reject"}}}),
        sample("flowcontrol.apiserver.k8s.io/v1", "FlowSchema", spec={"priorityLevelConfiguration": {"name": NAME}}),
        sample("networking.k8s.io/v1", "IngressClass", spec={"controller": "example.com/ingress"}),
        sample("networking.k8s.io/v1", "Ingress", spec={"ingressClassName": NAME, "defaultBackend": {"service": {"name": NAME, "port": {"number": 80}}}}),
        sample("networking.k8s.io/v1", "IPAddress", "10.7.0.1", spec={"parentRef": {"group": "example.com", "resource": "widgets", "name": NAME}}),
        sample("networking.k8s.io/v1", "NetworkPolicy", spec={"podSelector": {"matchLabels": LABELS}, "policyTypes": ["Ingress"]}),
        sample("networking.k8s.io/v1", "ServiceCIDR", spec={"cidrs": ["fd00:6::/120"]}),
        sample("node.k8s.io/v1", "RuntimeClass", handler="runc"),
        sample("policy/v1", "PodDisruptionBudget", spec={"minAvailable": 1, "selector": {"matchLabels": LABELS}}),
        sample(f"{RBAC}/v1", "ClusterRole", rules=RIGHTS),
        sample(f"{RBAC}/v1", "ClusterRoleBinding", subjects=SUBJECTS, roleRef={"apiGroup": RBAC, "kind": "ClusterRole", "name": NAME}),
        sample(f"{RBAC}/v1", "Role", rules=RIGHTS),
        sample(f"{RBAC}/v1", "RoleBinding", subjects=SUBJECTS, roleRef={"apiGroup": RBAC, "kind": "Role", "name": NAME}),
        sample("resource.k8s.io/v1", "DeviceClass", spec={"selectors": [{"cel": {"expression": f"device.driver == '{DRIVER}'"}}]}),
        sample("resource.k8s.io/v1", "ResourceClaim", spec=DEVICES),
        sample("resource.k8s.io/v1", "ResourceClaimTemplate", spec={"spec": DEVICES}),
        sample("resource.k8s.io/v1", "ResourceSlice", spec={
            "driver": DRIVER, "allNodes": True, "pool": {"name": NAME, "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "gpu", "attributes": {"model": {"string": "large"}}, "capacity": {"memory": {"value": "1Gi"}}}]}),
        sample("scheduling.k8s.io/v1", "PriorityClass", value=7),
        sample("storage.k8s.io/v1", "CSIDriver", DRIVER, spec={"attachRequired": False}),
        sample("storage.k8s.io/v1", "CSINode", spec={"drivers": [{"name": DRIVER, "nodeID": NAME}]}),
        sample("storage.k8s.io/v1", "CSIStorageCapacity", storageClassName=NAME, capacity="1Gi"),
        sample("storage.k8s.io/v1", "StorageClass", provisioner=DRIVER, parameters={"tier": "fast"}),
        sample("storage.k8s.io/v1", "VolumeAttachment", spec={"attacher": DRIVER, "nodeName": NAME, "source": {"persistentVolumeName": NAME}}),
        sample("storage.k8s.io/v1", "VolumeAttributesClass", driverName=DRIVER, parameters={"iops": "500"}),
        sample("v1", "ResourceQuota", spec={"hard": {"pods": "50"}}),
        sample("apiregistration.k8s.io/v1", "APIService", "v1.example.org",
               spec={"group": "example.org", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10}),
    ]
