// Tenant settings: where each tenant's audit records are stored, how long they are retained, and what is redacted.
import { api, ok, type Schemas, useRead } from "../../api/client";
import { useTenants } from "../../api/reads";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, Select, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Failure, Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Checkbox, useMayOperate } from "./shared";

type Tenant = Schemas["TenantSpec"];

/** The retention classes of audit records, with the node's default retention periods. */
const CLASSES = [
  { name: "routine", label: "Allowed actions", fallback: "365d" },
  { name: "notable", label: "Other actions", fallback: "7y" },
  { name: "administrative", label: "Admin events", fallback: "7y" },
] as const;

const REDACTIONS = [
  ["none", "None: store actions in full"],
  ["minimal", "Minimal: cards, account numbers, secrets"],
  ["standard", "Standard: also email, phone and host addresses"],
  ["aggressive", "Aggressive: also all long numbers"],
] as const;

const MODES = [
  ["enforce", "Enforce verdicts"],
  ["observe", "Observe: record verdicts, but stop nothing"],
] as const;

function put(tenant: string, body: Tenant) {
  return ok(api.PUT("/v1/tenants/{tenant}", { params: { path: { tenant } }, body }));
}

/** Returns the settings that the user changed in the form. The node keeps the current value of an omitted setting. */
function changes(values: Values, old: Tenant): Tenant {
  const changed = (name: string, before: string) => (values(name) === before ? undefined : values(name));
  const ages = CLASSES.map(({ name, fallback }) => [name, changed(name, old.retention?.[name] ?? fallback)]).filter(
    ([, age]) => age,
  );
  const text_search = !!values("text_search");
  return {
    mode: changed("mode", old.mode ?? "enforce") as Tenant["mode"],
    retention: ages.length > 0 ? Object.fromEntries(ages) : undefined,
    storage_redaction: changed("storage_redaction", old.storage_redaction ?? "none") as
      | Schemas["Redaction"]
      | undefined,
    time_zone: changed("time_zone", old.time_zone ?? "UTC"),
    text_search: text_search === !!old.text_search ? undefined : text_search,
  };
}

async function create(values: Values) {
  const tenants = await ok(api.GET("/v1/tenants"));
  if (tenants.some(({ tenant }) => tenant === values("name")))
    throw new Error("A tenant with this name already exists");
  return unacknowledged(await put(values("name"), { ...changes(values, {}), home: values("home") || undefined }));
}

export function Tenants() {
  const mayOperate = useMayOperate();
  const button = mayOperate && (
    <ChangeButton label="Create tenant" className="primary" title="Create a tenant" confirm="Create" change={create}>
      <Input label="Name" name="name" required hint="The name cannot be changed later." />
      <HomeField />
      <TenantFields tenant={{}} />
    </ChangeButton>
  );
  return (
    <Card title="Tenants" actions={button}>
      <p className="muted">A tenant is a team or customer with its own agents, limits and audit records.</p>
      <Loaded from={useTenants()}>
        {(tenants) => (
          <Table
            rows={tenants.toSorted((one, other) => (one.tenant ?? "").localeCompare(other.tenant ?? ""))}
            rowKey={({ tenant }) => tenant ?? ""}
            empty="No tenants yet."
            columns={[
              {
                title: "Tenant",
                cell: ({ tenant }) => (
                  <strong>
                    <Text>{tenant}</Text>
                  </strong>
                ),
              },
              { title: "Mode", cell: ({ mode }) => <Badge>{mode ?? "enforce"}</Badge> },
              { title: "Home", cell: (tenant) => <Homes {...tenant} /> },
              { title: "Retention", cell: (tenant) => <Retention {...tenant} /> },
              { title: "Redaction", cell: (tenant) => tenant.storage_redaction ?? "none" },
              { title: "Time zone", cell: (tenant) => <Text>{tenant.time_zone ?? "UTC"}</Text> },
              mayOperate && { title: "Actions", kind: "actions", cell: (tenant) => <EditButton tenant={tenant} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Homes({ home, agent_homes }: Tenant) {
  return (
    <>
      <Text>{home ?? "–"}</Text>
      {agent_homes?.map((rule) => (
        <small key={rule.agents}>
          <Text>{`${rule.agents} in ${rule.home}`}</Text>
        </small>
      ))}
    </>
  );
}

function Retention({ retention }: Tenant) {
  return CLASSES.map(({ name, label, fallback }) => (
    <div key={name}>
      <span className="muted">{label}:</span> {retention?.[name] ?? fallback}
    </div>
  ));
}

function EditButton({ tenant }: { tenant: Tenant }) {
  const change = async (values: Values) => unacknowledged(await put(tenant.tenant ?? "", changes(values, tenant)));
  return (
    <ChangeButton label="Edit" className="small" title={`Edit tenant ${tenant.tenant}`} confirm="Save" change={change}>
      <Notice tone="warn">
        Shortening a retention period immediately makes older records unreadable. Extending it later does not restore
        them.
      </Notice>
      <TenantFields tenant={tenant} />
    </ChangeButton>
  );
}

function HomeField() {
  const { data, error } = useRead(["homes"], () => ok(api.GET("/v1/homes")), { every: false });
  const homes = data?.homes.map(({ name, region }) => [name, `${name} (region ${region})`] as const) ?? [];
  return (
    <>
      <Select
        label="Home"
        name="home"
        options={[["", homes.length > 1 ? "Choose a home" : "Default"], ...homes]}
        hint="The home determines where the tenant's records are stored. It is final once an agent has acted."
      />
      <Failure error={error} />
    </>
  );
}

function TenantFields({ tenant }: { tenant: Tenant }) {
  return (
    <>
      <Select
        label="Mode"
        name="mode"
        options={MODES}
        defaultValue={tenant.mode ?? "enforce"}
        hint="Holds apply in both modes."
      />
      <fieldset>
        <legend>Retention periods, such as 36h, 30d, 7y or forever</legend>
        <div className="thirds">
          {CLASSES.map(({ name, label, fallback }) => (
            <Input key={name} label={label} name={name} required defaultValue={tenant.retention?.[name] ?? fallback} />
          ))}
        </div>
      </fieldset>
      <Select
        label="Redaction"
        name="storage_redaction"
        options={REDACTIONS}
        defaultValue={tenant.storage_redaction ?? "none"}
        hint="Data to redact from new actions before they are stored. The tenant's home may require more redaction."
      />
      <Input
        label="Time zone"
        name="time_zone"
        required
        defaultValue={tenant.time_zone ?? "UTC"}
        hint="Used by rules that depend on the time or day. Example: Europe/Berlin."
      />
      <Checkbox name="text_search" defaultChecked={!!tenant.text_search}>
        Enable full-text search of audit records
      </Checkbox>
    </>
  );
}
